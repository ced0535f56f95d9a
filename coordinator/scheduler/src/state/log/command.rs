//! Commands in the replicated log. A command contains all its data; one without a time is applied at
//! the state's time. An unreadable command stops the node.

use std::collections::BTreeSet;

use fleetune_shared::host_link::HostLink;
use fleetune_shared::lent_hours::LentHours;
use fleetune_shared::{
    AgentName, AnnotationChange, Artifact, Attempt, ByteSize, FailureKind, JobId, JobSpec,
    LimitsChange, Offer, Peak, PipelinePhase, PipelineSpec, RequestId, SavedPath, SweepChange,
    SweepSpec, TrainSummary, UserName, Weights,
};
use serde::{Deserialize, Serialize};

use super::record_change::RecordChange;
use crate::state::agents::autoscalers::Autoscaler;
use crate::state::agents::temporary::TemporaryChange;
use crate::state::bookings::booking::BookingChange;
use crate::state::group_stop::GroupStop;
use crate::state::kept_tags::KeptTags;
use crate::state::moves::Move;
use crate::state::pipeline_control::PipelineChange;
use crate::state::registry::change::RegistryChange;
use crate::state::sweep_control::SweepOperation;
use crate::state::workers::WorkerChange;
use crate::state::{
    AccessChange, Job, StageStart, StopResult, TrialCopy, TrialRung, TrialStart, Values,
};

/// Change of the replicated state. Its JSON has no `tag`, with which serde cannot read maps whose keys
/// are numbers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Command {
    /// Submits jobs.
    Submit {
        /// ID of the request; a retry has the same one.
        request: RequestId,
        /// Specifications of the jobs.
        specs: Vec<JobSpec>,
        /// Time of the command.
        now_ms: u64,
    },
    /// Submits a job that starts from the checkpoint of one that has ended.
    Resume {
        /// ID of the request; a retry has the same one.
        request: RequestId,
        /// Specification of the new job.
        spec: Box<JobSpec>,
        /// The checkpoint, whose blobs are stored.
        checkpoint: Artifact,
        /// Job that wrote the checkpoint.
        #[serde(default)]
        from: Option<JobId>,
        /// Time of the command.
        now_ms: u64,
    },
    /// Cancels a job.
    Cancel {
        /// ID of the job.
        job: JobId,
        /// Time of the command.
        now_ms: u64,
    },
    /// Asks a job to end before its last step, with weights of its checkpoint as the result.
    Stop {
        /// ID of the job.
        job: JobId,
        /// Weights to keep; `None` for the best ones if there are any, else the latest.
        keep: Option<Weights>,
        /// Cause as a clause, such as "stopped by ann".
        reason: String,
        /// Time of the command.
        now_ms: u64,
    },
    /// Ends a job that was asked to stop and has no attempt any more.
    EndStop {
        /// ID of the job.
        job: JobId,
        /// Its result. Without one, the job is cancelled.
        result: Option<Box<StopResult>>,
        /// Time of the command.
        now_ms: u64,
    },
    /// Changes the priority of a job that has not ended.
    SetPriority {
        /// ID of the job.
        job: JobId,
        /// New priority.
        priority: i32,
    },
    /// Changes the tags and the note of a job in any phase.
    Annotate {
        /// ID of the job.
        job: JobId,
        /// The change.
        change: AnnotationChange,
    },
    /// Changes a job of `task: loop`.
    Loop {
        /// ID of the job.
        job: JobId,
        /// The change.
        change: LoopChange,
        /// Time of the command.
        now_ms: u64,
    },
    /// Lets a user read a job, or ends that.
    ShareJob {
        /// ID of the job.
        job: JobId,
        /// The user.
        user: UserName,
        /// Whether the user may read it from now on.
        shared: bool,
    },
    /// Registers an agent that has connected.
    Join {
        /// Name of the agent.
        agent: AgentName,
        /// Hash of its key.
        key_hash: [u8; 32],
        /// Identifier of its data folder and machine boot; 0 if unknown.
        #[serde(default)]
        instance: u64,
        /// Offered resources.
        offer: Offer,
        /// Attempts with a running trainer or an unreported end.
        #[serde(alias = "held")]
        active: Vec<ActiveAttempt>,
        /// Fleetune version of the agent.
        #[serde(default)]
        version: String,
        /// Its protocol number; `None` if it sent none.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        protocol: Option<u32>,
        /// Time of the command.
        now_ms: u64,
    },
    /// Updates the resources that an agent offers.
    Offer {
        /// Name of the agent.
        agent: AgentName,
        /// New offer.
        offer: Offer,
    },
    /// Marks an agent as lost after more than one lease of silence. Its jobs return to the queue.
    #[serde(alias = "leave")]
    AgentLost {
        /// Name of the agent.
        agent: AgentName,
        /// Time of the command.
        now_ms: u64,
    },
    /// Drains an agent, or ends that.
    Drain {
        /// Name of the agent.
        agent: AgentName,
        /// Whether the agent gets no new jobs.
        draining: bool,
    },
    /// Pauses or resumes an agent. A paused agent stops its jobs and gets no new ones.
    Pause {
        /// Name of the agent.
        agent: AgentName,
        /// Whether the agent is paused.
        paused: bool,
    },
    /// Reserves GPU memory for a waiting job.
    Assign {
        /// ID of the job.
        job: JobId,
        /// Agent of the GPU.
        agent: AgentName,
        /// Reserved memory.
        vram_bytes: ByteSize,
        /// Time of the command.
        #[serde(default)]
        now_ms: u64,
    },
    /// Preempts a running job for a more urgent one. The job writes a checkpoint first.
    Preempt {
        /// Job that returns to the queue.
        job: JobId,
        /// Job that is waiting.
        waiting: JobId,
        /// Time of the command.
        now_ms: u64,
    },
    /// Removes jobs that have ended.
    RemoveJobs {
        /// IDs of the jobs. Either all or none are removed; jobs removed earlier are skipped.
        jobs: BTreeSet<JobId>,
    },
    /// Removes the files of jobs that have ended. The jobs stay.
    RemoveFiles {
        /// IDs of the jobs. Either all or none lose their files; removed jobs are skipped.
        jobs: BTreeSet<JobId>,
        /// Time of the command.
        now_ms: u64,
    },
    /// Removes a disconnected agent and frees its name. Its jobs return to the queue.
    Forget {
        /// Name of the agent.
        agent: AgentName,
        /// Time of the command.
        now_ms: u64,
    },
    /// Restores ended jobs after the database was lost or replaced by an older copy.
    Recover {
        /// Jobs with their results. Jobs already known as ended stay unchanged.
        jobs: Vec<Job>,
        /// Highest job ID assigned so far.
        last_job: JobId,
    },
    /// Changes users, join tokens or admitted agents.
    Access {
        /// The change.
        change: AccessChange,
        /// Time of the command.
        now_ms: u64,
    },
    /// Changes the limits of a user, or the default.
    Limit {
        /// The change.
        change: LimitsChange,
    },
    /// Submits a sweep.
    StartSweep {
        /// ID of the request; a retry has the same one.
        request: RequestId,
        /// Specification of the sweep.
        spec: Box<SweepSpec>,
        /// Time of the command.
        now_ms: u64,
    },
    /// Begins a trial of a sweep.
    BeginTrial {
        /// Name of the sweep.
        sweep: String,
        /// Number of the trial, from 0. Refused if it is not the next one.
        number: u64,
        /// Values of the recipe keys.
        values: Values,
        /// Its job.
        start: TrialStart,
        /// Time of the command.
        now_ms: u64,
    },
    /// Continues a paused trial.
    PromoteTrial {
        /// Name of the sweep.
        sweep: String,
        /// Number of the trial, from 0.
        number: u64,
        /// Rung that it runs to.
        until: TrialRung,
        /// Trial whose checkpoint and values replace its own.
        #[serde(default)]
        copy: Option<Box<TrialCopy>>,
        /// Time of the command.
        now_ms: u64,
    },
    /// Ends a sweep. Paused trials do not continue.
    EndSweep {
        /// Name of the sweep.
        sweep: String,
        /// Reason, if it is not that all trials have ended.
        note: Option<String>,
        /// Time of the command.
        now_ms: u64,
    },
    /// Changes a sweep.
    ChangeSweep {
        /// Name of the sweep.
        sweep: String,
        /// The change.
        change: SweepChange,
        /// Time of the command.
        now_ms: u64,
    },
    /// Submits a pipeline.
    StartPipeline {
        /// ID of the request; a retry has the same one.
        request: RequestId,
        /// Specification of the pipeline.
        spec: Box<PipelineSpec>,
        /// Time of the command.
        now_ms: u64,
    },
    /// Begins a stage of a pipeline.
    BeginStage {
        /// Name of the pipeline.
        pipeline: String,
        /// Index of the stage. Refused if it does not wait.
        stage: u32,
        /// Its job or sweep.
        start: StageStart,
        /// Time of the command.
        now_ms: u64,
    },
    /// Ends a pipeline. If it is cancelled, its jobs and sweeps are too.
    EndPipeline {
        /// Name of the pipeline.
        pipeline: String,
        /// Final phase.
        phase: PipelinePhase,
        /// Indices of the stages that have succeeded.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        succeeded: Vec<u32>,
        /// Time of the command.
        now_ms: u64,
    },
    /// Records that the coordinator's clock was set.
    Clock {
        /// Time of the command.
        now_ms: u64,
    },
    /// Applies an agent's report about an attempt.
    Report {
        /// Reporting agent.
        agent: AgentName,
        /// ID of the job.
        job: JobId,
        /// Number of the attempt, used as fencing token.
        attempt: Attempt,
        /// Content of the report.
        report: Report,
        /// Time of the command.
        now_ms: u64,
    },
    /// Changes the temporary agents.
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
    /// Adds the tests of trials to a pipeline, lets a stage continue earlier work, or registers a result.
    PipelineControl(PipelineChange),
    /// Changes the registered models.
    Registry(RegistryChange),
}

/// Borrows the time of a command in the way that the command is borrowed.
macro_rules! time_of {
    ($command:expr) => {
        match $command {
            Self::Submit { now_ms, .. }
            | Self::Resume { now_ms, .. }
            | Self::Cancel { now_ms, .. }
            | Self::Stop { now_ms, .. }
            | Self::EndStop { now_ms, .. }
            | Self::Loop { now_ms, .. }
            | Self::Join { now_ms, .. }
            | Self::AgentLost { now_ms, .. }
            | Self::Assign { now_ms, .. }
            | Self::Preempt { now_ms, .. }
            | Self::RemoveFiles { now_ms, .. }
            | Self::Forget { now_ms, .. }
            | Self::Access { now_ms, .. }
            | Self::StartSweep { now_ms, .. }
            | Self::BeginTrial { now_ms, .. }
            | Self::PromoteTrial { now_ms, .. }
            | Self::EndSweep { now_ms, .. }
            | Self::ChangeSweep { now_ms, .. }
            | Self::StartPipeline { now_ms, .. }
            | Self::BeginStage { now_ms, .. }
            | Self::EndPipeline { now_ms, .. }
            | Self::Clock { now_ms }
            | Self::Report { now_ms, .. } => Some(now_ms),
            Self::Offer { .. }
            | Self::ShareJob { .. }
            | Self::SetPriority { .. }
            | Self::Annotate { .. }
            | Self::Limit { .. }
            | Self::Drain { .. }
            | Self::Pause { .. }
            | Self::RemoveJobs { .. }
            | Self::Recover { .. }
            | Self::Temporary(_)
            | Self::KeepTags(_)
            | Self::SweepControl(_)
            | Self::AgentRecords(_)
            | Self::Booking(_)
            | Self::Move(_)
            | Self::Announce(_)
            | Self::LentHours { .. }
            | Self::StopGroup(_)
            | Self::Workers(_)
            | Self::HostLink { .. }
            | Self::PipelineControl(_)
            | Self::Registry(_) => None,
        }
    };
}

impl From<Command> for Vec<Command> {
    fn from(command: Command) -> Self {
        vec![command]
    }
}

impl Command {
    /// Returns the changes of an entry that has this command, and then `next` if there is one.
    #[must_use]
    pub fn followed_by(self, next: Option<Self>) -> Vec<Self> {
        std::iter::once(self).chain(next).collect()
    }

    /// Returns whether the command can take a permission away.
    #[must_use]
    pub fn changes_access(&self) -> bool {
        matches!(self, Self::Access { .. } | Self::ShareJob { .. } | Self::Forget { .. })
    }

    /// Returns the time of the command, if it has one.
    #[must_use]
    pub fn now_ms(&self) -> Option<u64> {
        time_of!(self).copied()
    }

    /// Replaces the time of the command, if it has one.
    pub(in crate::state) fn set_now_ms(&mut self, ms: u64) {
        if let Some(now_ms) = time_of!(self) {
            *now_ms = ms;
        }
    }

    /// Returns the agent whose attempts the command can end as lost.
    #[must_use]
    pub fn may_lose(&self) -> Option<&AgentName> {
        match self {
            Self::Join { agent, .. }
            | Self::AgentLost { agent, .. }
            | Self::Forget { agent, .. } => Some(agent),
            _ => None,
        }
    }
}

/// Change of a loop or of its named checkpoints.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum LoopChange {
    /// Queues an idle loop. Any other stays as it is.
    Wake,
    /// Keeps the stored checkpoint under a name.
    Save {
        /// The name.
        path: SavedPath,
        /// Number of the checkpoint's last command.
        sequence: u64,
        /// Time until it expires.
        ttl_ms: Option<u64>,
        /// Whether it may replace other weights.
        overwrite: bool,
    },
    /// Changes the expiry of a named checkpoint.
    SetExpiry {
        /// The name.
        path: SavedPath,
        /// Time from now until it expires.
        ttl_ms: Option<u64>,
    },
    /// Deletes a named checkpoint, if it exists.
    Delete {
        /// The name.
        path: SavedPath,
    },
    /// Deletes the named checkpoints that have expired.
    DeleteExpired,
}

/// Attempt that an agent has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActiveAttempt {
    /// ID of the job.
    pub job: JobId,
    /// Number of the attempt, used as fencing token.
    pub attempt: Attempt,
}

/// Report of an agent about an attempt. Its blobs were verified before the command was proposed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "report", rename_all = "snake_case")]
pub enum Report {
    /// The trainer has started.
    Started {
        /// Total number of steps.
        steps_total: u64,
    },
    /// A checkpoint is stored.
    Checkpoint {
        /// Files of the checkpoint.
        artifact: Artifact,
    },
    /// The job has succeeded.
    Finished {
        /// Files of the result.
        artifact: Artifact,
        /// Totals of the run.
        summary: Box<TrainSummary>,
    },
    /// The attempt ended without a result.
    Failed {
        /// Kind of failure.
        kind: FailureKind,
        /// Error message.
        message: String,
        /// Peak memory, if known.
        #[serde(default)]
        vram_bytes_peak: Option<Peak>,
    },
    /// The attempt ran out of memory. `crate::oom_retry` decides about a retry. Older logs have
    /// [`Self::Failed`] instead, which ends the job.
    OutOfMemory {
        /// Error message.
        message: String,
        /// Peak memory, if known.
        vram_bytes_peak: Option<Peak>,
    },
    /// The attempt was released on request, or its process was lost.
    Released {
        /// Reason for the release.
        message: String,
        /// Peak memory, if known.
        #[serde(default)]
        vram_bytes_peak: Option<Peak>,
    },
    /// The agent's Fleetune version cannot read the job. The attempt never started.
    Unreadable {
        /// Error message.
        message: String,
    },
}
