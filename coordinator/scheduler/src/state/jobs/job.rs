//! Stored data of a job, and its lifecycle.
//!
//! ```text
//!            ┌── lost, released, preempted, machine failure, ──────┐
//!            │   out of memory with a retry left (`crate::oom_retry`) │
//!            ▼                                                     │
//!   Queued ──▶ Assigned ──▶ Running ──▶ Succeeded                  │
//!      │          │  └─────────┴────────────────────────────────────
//!      │          └──▶ Failed (input, no out-of-memory retry left, diverged, too many attempts)
//!      └──▶ Cancelled (from any phase that is not final)
//!
//!   A trial of a sweep: Running ──▶ Paused ──▶ Queued (promoted) or Pruned
//!   A stopped job: Running ──▶ Queued ──▶ Succeeded (`crate::state::transitions::stop`)
//! ```

use std::collections::{BTreeMap, BTreeSet};

use fleetune_shared::view::JobPhase;
use fleetune_shared::{
    AgentName, Annotation, Artifact, ArtifactFile, Attempt, AttemptRecord, ByteSize, Device,
    Estimate, FailureKind, GpuFamily, JobId, JobSpec, Lineage, Ratio, SavedCheckpoint,
    TrainSummary, UserName, Weights, Work,
};
use serde::{Deserialize, Serialize};

use super::ended_worker::EndedWorker;
use super::host_need::HostNeed;
use crate::oom_retry::OomRetry;
use crate::state::{Avoid, StoredSpec};

/// Job with its phase and its ended attempts. Only snapshots have another `S`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Job<S = StoredSpec> {
    /// Unique ID, assigned in order.
    pub id: JobId,
    /// Submitted specification.
    pub spec: S,
    /// Time of submission.
    pub submitted_ms: u64,
    /// Start of the first trainer.
    pub started_ms: Option<u64>,
    /// Time at which the job ended.
    pub ended_ms: Option<u64>,
    /// Other users who may read the job, its log and its files.
    #[serde(default)]
    pub readers: BTreeSet<UserName>,
    /// Current or last attempt; 0 before the first. Reports of other attempts are refused.
    pub attempt: Attempt,
    /// Current phase.
    pub phase: Phase,
    /// Latest complete checkpoint.
    pub checkpoint: Option<Artifact>,
    /// Total number of steps, once reported by a trainer.
    pub steps_total: Option<u64>,
    /// Consecutive attempts that ended with a machine failure and without a new checkpoint.
    pub machine_failures: u32,
    /// Earliest time of the next attempt after a machine failure; 0 before the first.
    #[serde(default)]
    pub retry_ms: u64,
    /// Agents to avoid after failed attempts.
    #[serde(default)]
    pub avoids: BTreeMap<AgentName, Avoid>,
    /// End of the last attempt without a result.
    pub failure: Option<Failure>,
    /// Progress of the current attempt, once its trainer has started.
    #[serde(default)]
    #[serde(alias = "pace")]
    pub progress: Option<Progress>,
    /// Retry stage after the job ran out of memory.
    #[serde(default)]
    pub oom_retry: OomRetry,
    /// Latest ended attempts.
    #[serde(default)]
    pub attempts: Vec<AttemptRecord>,
    /// Time on GPUs without a record: of earlier attempts, and of the workers of a training, in milliseconds.
    #[serde(default)]
    pub gpu_ms_unrecorded: u64,
    /// Effect of its user's limits.
    #[serde(skip)]
    pub caps: Caps,
    /// Time at which its files were removed.
    #[serde(default)]
    pub files_removed_ms: Option<u64>,
    /// Lineages of removed jobs whose results are inputs of this job.
    #[serde(default)]
    pub removed_parents: Vec<Lineage>,
    /// Place in its sweep, if the coordinator runs the sweep.
    #[serde(default)]
    pub trial: Option<TrialOf>,
    /// Request to end the job before its last step. It stays only if the job has ended that way.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stop: Option<StopRequest>,
    /// Job from whose checkpoint this one started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resumed_from: Option<JobId>,
    /// Whether the job has ended and its checkpoint was kept. The releases deleted its files.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_checkpoint: bool,
    /// Tags and note.
    #[serde(default, skip_serializing_if = "Annotation::is_empty")]
    pub annotation: Annotation,
    /// Named checkpoints of a loop, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub saves: Vec<SavedCheckpoint>,
    /// The ended workers of a training, by agent.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub ended_workers: BTreeMap<AgentName, EndedWorker>,
}

/// Request to end a job before its last step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopRequest {
    /// Weights to keep; `None` for the best ones if there are any, else the latest.
    pub keep: Option<Weights>,
    /// Cause as a clause, such as "stopped by ann".
    pub reason: String,
}

/// Effect of the limits and of workers on a job that has not ended. It is derived, never stored and never hashed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Caps {
    /// Highest priority of the user, if the job's own is above it.
    pub(in crate::state) priority: Option<i32>,
    /// Time at which the job's time on GPUs is used up. Without a GPU it is 0 or missing.
    pub(in crate::state) deadline_ms: Option<u64>,
    pub(crate) role: Role,
}

/// Relation of a job to [workers](crate::state::workers). It is derived, and never stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Role {
    /// A job without any.
    #[default]
    Alone,
    Worker,
    /// A job that has workers, or all its parts, with the phase that users see.
    Whole(JobPhase),
}

/// Measured progress of an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// Step and time of the start.
    pub began: (u64, u64),
    /// Step and time of the last checkpoint.
    pub last: (u64, u64),
}

/// Phase of a job, with the data that exists in it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "phase", rename_all = "snake_case")]
pub enum Phase {
    /// Waiting for a GPU.
    Queued,
    /// Placed on a GPU; the trainer has not started.
    Assigned(Lease),
    /// The trainer is running.
    Running(Lease),
    /// Trial that waits for the results of others, or idle loop. Its checkpoint is stored.
    Paused {
        /// Agent that ran it last.
        agent: AgentName,
        /// Totals so far.
        summary: Box<TrainSummary>,
    },
    /// Trial that was ended after a pause, because others were better.
    Pruned {
        /// Agent that ran it last.
        agent: AgentName,
        /// Totals so far.
        summary: Box<TrainSummary>,
    },
    /// The result is published.
    Succeeded {
        /// Agent that produced the result.
        agent: AgentName,
        /// Published result.
        artifact: Artifact,
        /// Totals of the run.
        summary: Box<TrainSummary>,
        /// Origin of the result.
        lineage: Lineage,
    },
    /// Failed for good; see [`Job::failure`].
    Failed,
    /// Cancelled by a user, or a server that was ended.
    Cancelled,
}

/// Reservation of GPU memory for one attempt.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Lease {
    /// Agent of the GPU.
    pub agent: AgentName,
    /// Reserved memory.
    pub vram_bytes: ByteSize,
    /// Start of the reservation.
    #[serde(default)]
    pub since_ms: u64,
    /// Expected end of the job, predicted at placement from its length and the speed of similar
    /// jobs.
    #[serde(default)]
    pub ends_ms: Option<u64>,
    /// Job for which this one was preempted: itself if it moves to a faster GPU.
    #[serde(default)]
    #[serde(alias = "yielding_to")]
    pub preempted_by: Option<JobId>,
    /// Basis of the reserved size.
    #[serde(default)]
    pub basis: ReservationBasis,
}

/// Estimate and correction behind a reservation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReservationBasis {
    /// GPU family.
    pub family: GpuFamily,
    /// Estimated memory of the job, not corrected.
    pub vram_bytes_estimated: ByteSize,
    /// Correction factor of the estimate.
    pub correction: Ratio,
}

impl Lease {
    /// Returns the limit for the run's own estimate that keeps its memory within the reservation.
    #[must_use]
    pub fn vram_bytes_budget(&self) -> ByteSize {
        self.basis.correction.divide(self.vram_bytes)
    }
}

/// End of an attempt without a result.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Failure {
    /// Kind of failure; `None` if the attempt was lost or released, or reached the time limit.
    pub kind: Option<FailureKind>,
    /// Error message.
    pub message: String,
    /// Number of the attempt.
    pub attempt: Attempt,
    /// Agent of the attempt.
    pub agent: AgentName,
}

impl Job {
    /// Returns the stored files of the job: its inputs, its result and its checkpoints. A server
    /// keeps no file beyond its end.
    pub fn files(&self) -> impl Iterator<Item = &ArtifactFile> {
        let made = match &self.phase {
            // The result of a stopped job consists of files of its checkpoint.
            Phase::Succeeded { artifact, .. } => self.stored_checkpoint().or(Some(artifact)),
            _ => self.stored_checkpoint(),
        };
        let inputs = self.spec.inputs().iter().map(|input| &input.file);
        let made = made.into_iter().chain(self.saves.iter().map(|saved| &saved.artifact));
        let files = inputs.chain(made.flat_map(|artifact| &artifact.files));
        let is_ended_server = self.spec.kind().serves() && self.is_final();
        files.filter(move |_| self.files_removed_ms.is_none() && !is_ended_server)
    }

    /// Returns the stored checkpoint of a job that has ended before its last step. A new job can
    /// continue from it.
    #[must_use]
    pub fn resumable_checkpoint(&self) -> Option<&Artifact> {
        self.checkpoint
            .as_ref()
            .filter(|_| self.keeps_checkpoint && self.files_removed_ms.is_none())
    }

    /// Returns the last checkpoint, while its files are stored.
    #[must_use]
    pub fn stored_checkpoint(&self) -> Option<&Artifact> {
        if self.is_final() { self.resumable_checkpoint() } else { self.checkpoint.as_ref() }
    }

    /// Returns whether a result of the job is stored.
    #[must_use]
    pub fn has_result(&self) -> bool {
        matches!(self.phase, Phase::Succeeded { .. }) && self.files_removed_ms.is_none()
    }

    /// Returns the reservation of the current attempt, if there is one.
    #[must_use]
    pub fn lease(&self) -> Option<&Lease> {
        match &self.phase {
            Phase::Assigned(lease) | Phase::Running(lease) => Some(lease),
            _ => None,
        }
    }

    /// Returns the agent of the current or last attempt.
    #[must_use]
    pub fn agent(&self) -> Option<&AgentName> {
        let last = self.attempts.last().filter(|record| record.attempt == self.attempt);
        self.lease().map(|lease| &lease.agent).or_else(|| last.map(|record| &record.agent))
    }

    /// Returns the specification for its attempts, with the changes of the retry stage.
    #[must_use]
    pub fn attempt_spec(&self) -> JobSpec {
        let mut spec = self.spec.to_spec();
        let Some(adapted) = self.oom_retry.adapted() else { return spec };
        spec.estimates.clone_from(&adapted.estimates);
        if let (Work::Train { recipe }, Some(change)) = (&spec.work, adapted.change)
            // Retry stages contain only changes that the recipe allows.
            && let Ok(changed) = change.of(recipe)
        {
            spec.work = Work::Train { recipe: Box::new(changed) };
        }
        spec
    }

    /// Returns the host memory at the current retry stage.
    pub(crate) fn host_need(&self) -> HostNeed {
        let submitted = self.spec.common.host();
        let may_shrink = !submitted.is_none() && self.oom_retry.adapted().is_some();
        let mut need = if may_shrink || self.offloads_in_retry() {
            HostNeed::of(&self.attempt_spec())
        } else {
            submitted.clone()
        };
        if need.streaming.is_some() {
            need.correction = self.streaming_correction();
        }
        need
    }

    /// Returns whether it streams blocks on a GPU that cannot hold it.
    pub(crate) fn may_stream(&self) -> bool {
        self.spec.common.host().streaming.is_some()
    }

    /// Returns whether its attempts on a GPU offload, or may.
    pub(crate) fn offloads(&self) -> bool {
        self.offloads_in_retry()
            || self.may_stream()
            || self.spec.common.spec.recipe().is_some_and(|it| it.offloads(Device::Cuda))
    }

    fn offloads_in_retry(&self) -> bool {
        let change = self.oom_retry.adapted().and_then(|adapted| adapted.change);
        change.is_some_and(|change| change.activation_offloading)
    }

    /// Returns the estimate at the current retry stage.
    #[must_use]
    pub fn estimate(&self, device: Device) -> Option<&Estimate> {
        let estimates = self.oom_retry.adapted().map_or(self.spec.estimates(), |a| &a.estimates);
        estimates.get(&device)
    }

    /// Returns the memory the job can use, not corrected. With automatic checkpointing this may
    /// exceed its need.
    #[must_use]
    pub fn vram_bytes_useful(&self, device: Device) -> Option<ByteSize> {
        match self.oom_retry.adapted() {
            None => self.spec.useful_bytes(device),
            Some(adapted) => adapted.vram_bytes_needed(device),
        }
    }

    /// Returns whether the trainer is running.
    #[must_use]
    pub fn is_running(&self) -> bool {
        matches!(self.phase, Phase::Running(_))
    }

    /// Returns the expected end of the current attempt: from its measured progress, or else from
    /// the prediction at placement.
    #[must_use]
    pub fn ends_ms(&self) -> Option<u64> {
        let own =
            self.progress.zip(self.steps_to_run(self.steps_total)).and_then(|(progress, total)| {
                let (steps, ms) = (
                    progress.last.0 - progress.began.0,
                    progress.last.1.saturating_sub(progress.began.1),
                );
                let left = total.saturating_sub(progress.last.0);
                (steps > 0).then(|| progress.last.1.saturating_add(left.saturating_mul(ms) / steps))
            });
        own.or_else(|| self.lease().and_then(|lease| lease.ends_ms))
    }

    /// Returns the part of the run after which its trainer pauses.
    #[must_use]
    pub fn pause_at(&self) -> Option<f64> {
        self.trial.and_then(|trial| trial.until.pause_at)
    }

    /// Returns the step at which its trainer ends or pauses.
    pub(crate) fn steps_to_run(&self, steps_total: Option<u64>) -> Option<u64> {
        let total = steps_total?;
        Some(self.pause_at().map_or(total, |part| (part * total as f64).ceil() as u64))
    }

    /// Shifts the times that decisions depend on.
    pub(in crate::state) fn move_times(&mut self, moved: impl Fn(u64) -> u64) {
        self.submitted_ms = moved(self.submitted_ms);
        self.ended_workers.values_mut().for_each(|it| it.failed_ms = moved(it.failed_ms));
        self.started_ms = self.started_ms.map(&moved);
        self.retry_ms = moved(self.retry_ms);
        for avoid in self.avoids.values_mut() {
            if let Avoid::Fault { until_ms } = avoid {
                *until_ms = moved(*until_ms);
            }
        }
        if let Some(progress) = &mut self.progress {
            (progress.began.1, progress.last.1) = (moved(progress.began.1), moved(progress.last.1));
        }
        if let Phase::Assigned(lease) | Phase::Running(lease) = &mut self.phase {
            lease.since_ms = moved(lease.since_ms);
            lease.ends_ms = lease.ends_ms.map(&moved);
        }
    }

    /// Returns whether the job has ended.
    #[must_use]
    pub fn is_final(&self) -> bool {
        self.phase.kind().is_final()
    }
}

/// Rung that a trial runs to.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct TrialRung {
    /// Index of the rung.
    pub rung: u32,
    /// Part of the run after which the trial pauses; `None` for its end.
    pub pause_at: Option<f64>,
}

/// Place of a job in its sweep.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct TrialOf {
    /// Number of the trial, from 0.
    pub number: u64,
    /// Rung that it runs to.
    pub until: TrialRung,
}
