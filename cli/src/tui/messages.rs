//! Messages between the live view and its data source.

use std::collections::BTreeMap;

use fleetune_scheduler::view::Evaluated;
use fleetune_shared::main_score::MainScore;
use fleetune_shared::overview::{Overview, stored};
use fleetune_shared::view::{Explanation, JobSummary, JobView};
use fleetune_shared::{AgentName, JobId, Samples, StepMetrics, SweepView};
use serde::{Deserialize, Serialize};

use super::members::MemberNote;

/// Update of the live view. A recording has one of them on each line, with its time.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Update {
    /// State of the whole fleet.
    Fleet(#[serde(deserialize_with = "stored::read")] Box<Overview>),
    /// State of the coordinators; empty for a single one without a problem.
    Members(Vec<MemberNote>),
    /// A step of a job.
    Step(JobId, StepMetrics),
    /// All details of a job.
    Job(#[serde(deserialize_with = "stored::read")] Box<JobView>),
    /// The log of a job follows from its beginning.
    LogBegins(JobId),
    /// A line of a job's log.
    Log(JobId, String),
    /// Latest sample answers of a job.
    Samples(JobId, Samples),
    /// Reason why a job waits.
    Explained(JobId, Box<Explanation>),
    /// Weights and data of an evaluation job.
    Evaluates(JobId, Evaluated),
    /// All details of a sweep.
    Sweep(#[serde(deserialize_with = "stored::read")] Box<SweepView>),
    /// Parameters of a sweep that have no effect. Only recordings of version 0.4.0 have it.
    IdleKeys(String, Vec<String>),
    /// Jobs of a sweep.
    Trials(String, #[serde(deserialize_with = "stored::read")] Vec<JobSummary>),
    /// Result of an action, or an error.
    Note(String),
}

/// Request of the user to the coordinator.
#[derive(Debug)]
pub(super) enum Action {
    None,
    Quit,
    Cancel(JobId),
    /// Ends a training with the weights that the coordinator chooses.
    Stop(JobId),
    /// Starts or ends draining.
    Drain(AgentName),
    /// Pauses or resumes.
    Pause(AgentName),
    Plot(JobId, Vec<StepMetrics>, Option<MainScore>),
}

/// Jobs and sweeps whose details are shown.
#[derive(Debug, Default)]
pub(super) struct Subscriptions {
    /// Whether the log is shown, by job.
    pub(super) jobs: BTreeMap<JobId, bool>,
    pub(super) sweep: Option<String>,
}
