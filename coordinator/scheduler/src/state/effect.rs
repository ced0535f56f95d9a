//! Results and effects of commands. Only the leader executes the effects.

use fleetune_shared::view::Explanation;
use fleetune_shared::{AgentName, Attempt, JobId, job_ranges};
use serde::{Deserialize, Serialize};
use thiserror::Error;

/// Result of a command.
#[derive(Clone, Debug, PartialEq)]
pub struct Applied {
    /// Reply to the proposer.
    pub reply: Result<Reply, Refusal>,
    /// Actions for the leader.
    pub effects: Vec<Effect>,
}

/// Reply to the proposer of a command.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// The command was applied.
    Done,
    /// Results of the submitted jobs, in order.
    Submitted(Vec<Submitted>),
    /// Name of the submitted sweep.
    Sweep(String),
    /// Name of the submitted pipeline.
    Pipeline(String),
}

/// Result of a submitted job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Submitted {
    /// The job was created with this ID.
    Accepted(JobId),
    /// The job was not created: it fits no GPU of the fleet, or its priority is above its limit.
    Refused(Box<Explanation>),
}

/// Reason why a command was refused. A refused command changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Refusal {
    /// The job does not exist.
    #[error("job {0} does not exist or was removed; `fleetune job list --all` lists those that do")]
    UnknownJob(JobId),
    /// The agent does not exist.
    #[error("agent `{0}` does not exist; `fleetune agent list` lists those that do")]
    UnknownAgent(AgentName),
    /// The name belongs to another agent.
    #[error(
        "agent name `{0}` belongs to another agent; start this one with another --name, or with the data folder it had before; if the other one is gone for good, `fleetune agent remove {0}` frees the name"
    )]
    NameTaken(AgentName),
    /// The join token is not valid.
    #[error(
        "the join token {0}; ask an admin for a new one (`fleetune token create --agent`), it works once and for 15 \
         minutes"
    )]
    JoinToken(String),
    /// The token of a coordinator is not valid.
    #[error(
        "the token {0}; ask an admin for a new one (`fleetune token create --member`), it admits one coordinator"
    )]
    MemberToken(&'static str),
    /// No user or admitted agent has this name.
    #[error("`{0}` has no access; `fleetune token list` shows who has")]
    UnknownIdentity(String),
    /// The request exceeds a limit of its user.
    #[error("{0}")]
    Limit(String),
    /// The named checkpoint does not exist.
    #[error("{0}")]
    UnknownCheckpoint(String),
    /// A checkpoint cannot be stored under the name.
    #[error("{0}")]
    Checkpoint(String),
    /// The sweep does not exist.
    #[error("no sweep is named `{0}`; `fleetune sweep list` lists those that exist")]
    UnknownSweep(String),
    /// The phase of the sweep does not allow the change.
    #[error("sweep `{sweep}` {why}")]
    Sweep {
        /// Name of the sweep.
        sweep: String,
        /// Explanation for users.
        why: String,
    },
    /// The pipeline does not exist.
    #[error("no pipeline is named `{0}`; `fleetune pipeline list` lists those that exist")]
    UnknownPipeline(String),
    /// The phase of the pipeline does not allow the change.
    #[error("pipeline `{pipeline}` {why}")]
    Pipeline {
        /// Name of the pipeline.
        pipeline: String,
        /// Explanation for users.
        why: String,
    },
    /// The job has ended.
    #[error("job {job} {}", already(phase))]
    Ended {
        /// ID of the job.
        job: JobId,
        /// Final phase of the job.
        phase: &'static str,
    },
    /// The job was not asked to stop, or its attempt has not ended.
    #[error("job {0} has not stopped")]
    NotStopped(JobId),
    /// Only jobs that have ended can be removed.
    #[error("{}", unended(.0))]
    Unended(Vec<JobId>),
    /// Connected agents cannot be removed.
    #[error("agent `{0}` is connected; stop it on its machine, then remove it")]
    Connected(AgentName),
    /// The report is not about the current attempt.
    #[error("job {job}: attempt {attempt} on `{agent}` is not the live attempt, which is {live}")]
    Stale {
        /// ID of the job.
        job: JobId,
        /// Reporting agent.
        agent: AgentName,
        /// Reported attempt.
        attempt: Attempt,
        /// Current or last attempt.
        live: Attempt,
    },
    /// The job is not running, or was already preempted.
    #[error("job {job} cannot be preempted: {why}")]
    Unmovable {
        /// ID of the job.
        job: JobId,
        /// Explanation for users.
        why: String,
    },
    /// The job is not waiting, or the GPU has too little available memory.
    #[error("job {job} cannot be placed on `{agent}`: {why}")]
    Unplaceable {
        /// ID of the job.
        job: JobId,
        /// Agent of the GPU.
        agent: AgentName,
        /// Explanation for users.
        why: String,
    },
}

impl Refusal {
    pub(super) fn sweep(sweep: &str, why: String) -> Self {
        Self::Sweep { sweep: sweep.to_owned(), why }
    }

    pub(super) fn pipeline(pipeline: &str, why: String) -> Self {
        Self::Pipeline { pipeline: pipeline.to_owned(), why }
    }
}

/// Says that work is in a final phase, such as "has already failed".
pub(super) fn already(phase: &str) -> String {
    let verb = if matches!(phase, "cancelled" | "pruned") { "was" } else { "has" };
    format!("{verb} already {phase}")
}

fn unended(jobs: &[JobId]) -> String {
    let (named, one) = (job_ranges(jobs), jobs.len() == 1);
    let (what, them) = if one { ("job", "it") } else { ("jobs", "them") };
    let have = if one { "has" } else { "have" };
    format!(
        "{what} {named} {have} not ended, nothing was removed; `fleetune job cancel {named}` ends {them}"
    )
}

/// Action of the leader after a command was applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Start an attempt on an agent.
    Start {
        /// Agent of the attempt.
        agent: AgentName,
        /// ID of the job.
        job: JobId,
        /// Number of the attempt, used as fencing token.
        attempt: Attempt,
    },
    /// Stop an attempt on an agent.
    Stop {
        /// Agent of the attempt.
        agent: AgentName,
        /// ID of the job.
        job: JobId,
        /// Number of the attempt, used as fencing token.
        attempt: Attempt,
        /// Reason for the stop.
        reason: StopReason,
    },
    /// Notify clients that watch this job.
    JobChanged(JobId),
    /// Delete blobs that only earlier checkpoints of this job needed.
    BlobsReleased(JobId),
    /// Delete the blobs of a removed job, or of a job without files. A user may be waiting for the
    /// space.
    Removed(JobId),
    /// Run the planner again.
    Replan,
}

/// Reason to stop an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopReason {
    /// A user cancelled the job.
    Cancelled,
    /// The job was preempted or asked to stop. It writes a checkpoint first.
    Yield,
    /// The owner needs the GPU. The job writes a checkpoint first, within the grace period.
    Owner,
    /// It is not the current attempt of the job.
    Fenced,
}

pub(super) type Outcome = Result<(Reply, Vec<Effect>), Refusal>;

pub(super) fn done(effects: Vec<Effect>) -> Outcome {
    Ok((Reply::Done, effects))
}
