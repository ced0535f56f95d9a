//! Entries up to version 0.8.0: one command with its name under the key `command`, and at most one
//! operation beside it.
//!
//! The command was applied first and gave the reply. A refused operation refused the entry, and left the
//! command applied. A list of the two changes does the same.

use fleetune_shared::host_link::HostLink;
use fleetune_shared::lent_hours::LentHours;
use fleetune_shared::trial_tests::TrialTests;
use fleetune_shared::view::Explanation;
use fleetune_shared::{AgentName, Annotation, JobId, RequestId};
use serde::de::{Error, IgnoredAny};
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};

use super::evaluations::{convert_in_command, convert_in_stages};
use super::register_stage::RegisterStage;
use crate::state::agents::autoscalers::Autoscaler;
use crate::state::agents::temporary::TemporaryChange;
use crate::state::bookings::booking::BookingChange;
use crate::state::group_stop::GroupStop;
use crate::state::kept_tags::KeptTags;
use crate::state::log::entry::{Consequences, Entry, Placement};
use crate::state::log::record_change::RecordChange;
use crate::state::moves::Move;
use crate::state::pipeline_control::{PipelineChange, SweepTakeover};
use crate::state::register_stage::StageVersion;
use crate::state::registry::change::RegistryChange;
use crate::state::sweep_control::SweepOperation;
use crate::state::trial_tests::AddedTests;
use crate::state::workers::WorkerChange;
use crate::state::{ClockReading, Command, Receipt};

/// Key with the name of a command.
const TAG: &str = "command";

/// The key that tells the forms of entries apart.
#[derive(Deserialize)]
struct EntryForm {
    command: Option<IgnoredAny>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ReleasedEntry {
    #[serde(deserialize_with = "tagged_command")]
    command: Command,
    #[serde(default)]
    refusals: Vec<(usize, Explanation)>,
    placement: Option<Placement>,
    #[serde(default, deserialize_with = "super::speed::without_speed")]
    consequences: Option<Consequences>,
    #[serde(default)]
    keeps_checkpoints: bool,
    #[serde(default)]
    keeps_pause: bool,
    receipt: Option<Receipt>,
    backup_ms: Option<u64>,
    clocks: Option<ClockReading>,
    #[serde(default)]
    annotations: Vec<Annotation>,
    operation: Option<Operation>,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
enum Operation {
    Temporary(TemporaryChange),
    KeepTags(KeptTags),
    SweepControl(SweepOperation),
    AgentRecords(RecordChange),
    Booking(BookingChange),
    Move(Move),
    Announce(Box<Autoscaler>),
    LentHours { agent: AgentName, hours: Option<LentHours> },
    StopGroup(GroupStop),
    Workers(WorkerChange),
    HostLink { agent: AgentName, link: HostLink },
    PipelineControl(PipelineOperation),
    Registry(RegistryChange),
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
enum PipelineOperation {
    Templates { request: RequestId, tests: Vec<TrialTests> },
    AddTests(Box<AddedTests>),
    Resume { pipeline: String, stage: u32, from: JobId },
    TakeOver(Box<SweepTakeover>),
    WithRegisterStage { request: RequestId, tests: Vec<TrialTests>, stage: RegisterStage },
    EndRegisterStage { pipeline: String, result: StageVersion },
}

/// Reads an entry of the log, also one of a release whose entries have decisions.
///
/// # Errors
/// If the JSON is no such entry.
pub fn read_entry(json: &[u8]) -> serde_json::Result<Entry> {
    if serde_json::from_slice::<EntryForm>(json)?.command.is_none() {
        return serde_json::from_slice(json);
    }
    let released: ReleasedEntry = serde_json::from_slice(json)?;
    Ok(Entry {
        changes: changes(released.command, released.operation)?,
        refusals: released.refusals,
        placement: released.placement,
        consequences: released.consequences,
        keeps_checkpoints: released.keeps_checkpoints,
        keeps_pause: released.keeps_pause,
        receipt: released.receipt,
        backup_ms: released.backup_ms,
        clocks: released.clocks,
        annotations: released.annotations,
    })
}

/// Reads a command of a release.
///
/// # Errors
/// If the keys are those of no such command.
pub fn read_command(mut keys: Map<String, Value>) -> serde_json::Result<Command> {
    let Some(Value::String(name)) = keys.shift_remove(TAG) else {
        return Err(Error::missing_field(TAG));
    };
    let named = Value::Object(Map::from_iter([(name, Value::Object(keys))]));
    let mut command: Command = serde_json::from_value(named)?;
    convert_in_command(&mut command);
    Ok(command)
}

fn tagged_command<'de, D: Deserializer<'de>>(from: D) -> Result<Command, D::Error> {
    read_command(Map::deserialize(from)?).map_err(Error::custom)
}

fn changes(command: Command, operation: Option<Operation>) -> serde_json::Result<Vec<Command>> {
    let Some(operation) = operation else { return Ok(vec![command]) };
    let next = match operation {
        Operation::Temporary(change) => Command::Temporary(change),
        Operation::KeepTags(tags) => Command::KeepTags(tags),
        Operation::SweepControl(change) => Command::SweepControl(change),
        Operation::AgentRecords(change) => Command::AgentRecords(change),
        Operation::Booking(change) => Command::Booking(change),
        Operation::Move(planned) => Command::Move(planned),
        Operation::Announce(autoscaler) => Command::Announce(autoscaler),
        Operation::LentHours { agent, hours } => Command::LentHours { agent, hours },
        Operation::StopGroup(stop) => Command::StopGroup(stop),
        Operation::Workers(change) => Command::Workers(change),
        Operation::HostLink { agent, link } => Command::HostLink { agent, link },
        Operation::PipelineControl(operation) => return pipeline_changes(command, operation),
        Operation::Registry(change) => Command::Registry(change),
    };
    Ok(vec![command, next])
}

fn pipeline_changes(
    mut command: Command,
    operation: PipelineOperation,
) -> serde_json::Result<Vec<Command>> {
    let change = match operation {
        PipelineOperation::Templates { request, tests } => {
            PipelineChange::Templates { request, tests }
        }
        PipelineOperation::AddTests(mut added) => {
            convert_in_stages(added.stages.iter_mut().map(|(spec, _)| spec));
            PipelineChange::AddTests(added)
        }
        PipelineOperation::Resume { pipeline, stage, from } => {
            PipelineChange::Resume { pipeline, stage, from }
        }
        PipelineOperation::TakeOver(takeover) => PipelineChange::TakeOver(takeover),
        PipelineOperation::EndRegisterStage { pipeline, result } => {
            PipelineChange::EndRegisterStage { pipeline, result }
        }
        PipelineOperation::WithRegisterStage { request, tests, stage } => {
            let Command::StartPipeline { spec, .. } = &mut command else {
                return Err(Error::custom("`with_register_stage` is not beside `start_pipeline`"));
            };
            if (stage.of as usize) < spec.stages.len() {
                spec.stages.push(stage.into_stage());
            }
            if tests.is_empty() {
                return Ok(vec![command]);
            }
            PipelineChange::Templates { request, tests }
        }
    };
    Ok(vec![command, Command::PipelineControl(change)])
}
