//! Changes of the state that came after version 0.4.0, whose [`Command`](super::command::Command)
//! is closed. An entry has one beside its command: beside `Clock` if it stands alone.

use fleetune_shared::AgentName;
use fleetune_shared::host_link::HostLink;
use fleetune_shared::lent_hours::LentHours;
use serde::{Deserialize, Serialize};

use super::record_change::RecordChange;
use crate::state::State;
use crate::state::agents::autoscalers::Autoscaler;
use crate::state::agents::temporary::TemporaryChange;
use crate::state::bookings::booking::BookingChange;
use crate::state::effect::Outcome;
use crate::state::group_stop::GroupStop;
use crate::state::kept_tags::KeptTags;
use crate::state::moves::Move;
use crate::state::pipeline_control::PipelineOperation;
use crate::state::registry::change::RegistryChange;
use crate::state::sweep_control::SweepOperation;
use crate::state::workers::WorkerChange;

/// Change of the replicated state. Variants are only ever added, each with a level.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Operation {
    /// Change of the temporary agents.
    Temporary(TemporaryChange),
    /// Replaces the tags that protect jobs from removal.
    KeepTags(KeptTags),
    /// Changes or repairs a sweep.
    SweepControl(SweepOperation),
    /// Begins the histories of agents, or notes a notification about some.
    AgentRecords(RecordChange),
    /// Changes the bookings.
    Booking(BookingChange),
    /// Moves a running job to another GPU.
    Move(Move),
    /// Records which GPUs an autoscaler can bring.
    Announce(Box<Autoscaler>),
    /// Replaces the hours in which a GPU is lent.
    LentHours {
        /// Agent of the GPU.
        agent: AgentName,
        /// `None` if it is always lent.
        hours: Option<LentHours>,
    },
    /// Stops a sweep or a pipeline with its jobs.
    StopGroup(GroupStop),
    /// Divides or ends a generation on several GPUs.
    Workers(WorkerChange),
    /// Replaces what an agent has measured between its GPU and host memory.
    HostLink {
        /// Agent of the GPU.
        agent: AgentName,
        /// Its measurements.
        link: HostLink,
    },
    /// Adds the tests of trials to a pipeline, or lets a stage continue earlier work.
    PipelineControl(PipelineOperation),
    /// Changes the registered models.
    Registry(RegistryChange),
}

impl State {
    /// Applies an operation at the state's time. A refused one changes nothing.
    pub(in crate::state) fn operate(&mut self, operation: Operation) -> Outcome {
        match operation {
            Operation::Temporary(change) => self.change_temporary(change),
            Operation::KeepTags(tags) => self.keep_tags(tags),
            Operation::SweepControl(operation) => self.control_sweep(operation),
            Operation::AgentRecords(change) => self.change_records(change),
            Operation::Booking(change) => self.change_bookings(change),
            Operation::Move(planned) => self.begin_move(planned),
            Operation::Announce(autoscaler) => self.announce(*autoscaler),
            Operation::LentHours { agent, hours } => self.set_lent_hours(agent, hours),
            Operation::StopGroup(stop) => self.stop_group(&stop),
            Operation::Workers(change) => self.change_workers(change),
            Operation::HostLink { agent, link } => self.set_host_link(agent, link),
            Operation::PipelineControl(operation) => self.control_pipeline(operation),
            Operation::Registry(change) => self.change_registry(change),
        }
    }
}
