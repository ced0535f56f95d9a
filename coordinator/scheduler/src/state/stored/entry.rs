//! Entries up to version 0.8.0: one command with its name under the key `command`, and at most one
//! operation beside it.
//!
//! The command was applied first and gave the reply. A refused operation refused the entry, and left the
//! command applied. A list of the two changes does the same.

use fleetune_shared::host_link::HostLink;
use fleetune_shared::lent_hours::LentHours;
use fleetune_shared::view::Explanation;
use fleetune_shared::{AgentName, Annotation};
use serde::de::{Error, IgnoredAny};
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};

use crate::state::agents::autoscalers::Autoscaler;
use crate::state::agents::temporary::TemporaryChange;
use crate::state::bookings::booking::BookingChange;
use crate::state::group_stop::GroupStop;
use crate::state::kept_tags::KeptTags;
use crate::state::log::entry::{Consequences, Entry, Placement};
use crate::state::log::record_change::RecordChange;
use crate::state::moves::Move;
use crate::state::pipeline_control::PipelineChange;
use crate::state::registry::change::RegistryChange;
use crate::state::sweep_control::SweepOperation;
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
    PipelineControl(PipelineChange),
    Registry(RegistryChange),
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
        changes: changes(released.command, released.operation),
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
    serde_json::from_value(Value::Object(Map::from_iter([(name, Value::Object(keys))])))
}

fn tagged_command<'de, D: Deserializer<'de>>(from: D) -> Result<Command, D::Error> {
    read_command(Map::deserialize(from)?).map_err(Error::custom)
}

fn changes(command: Command, operation: Option<Operation>) -> Vec<Command> {
    let Some(operation) = operation else { return vec![command] };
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
        Operation::PipelineControl(change) => Command::PipelineControl(change),
        Operation::Registry(change) => Command::Registry(change),
    };
    vec![command, next]
}
