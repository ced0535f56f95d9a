//! Moves of running jobs to other GPUs. A move is a preemption that names the job's next agent.
//!
//! ```text
//!   Move ──▶ the attempt writes a checkpoint and yields ──▶ Queued ──▶ Assigned to the target
//! ```

use std::fmt;

use fleetune_shared::{AgentName, Attempt, JobId};
use serde::{Deserialize, Serialize};

use crate::state::effect::{Outcome, done};
use crate::state::{Effect, Job, Phase, Refusal, State, StopReason};

/// Move of a running job to an idle GPU.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Move {
    /// ID of the job.
    pub job: JobId,
    /// Attempt that ends.
    pub attempt: Attempt,
    /// Agent of that attempt.
    pub from: AgentName,
    /// Agent of the next attempt.
    pub to: AgentName,
    /// Reason for the move.
    pub cause: MoveCause,
}

/// Reason for a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum MoveCause {
    /// The target is faster.
    Speed {
        /// Time by which the job is expected to end sooner.
        saved_ms: u64,
    },
    /// The target is smaller, and another job needs the GPU that this one leaves.
    Room {
        /// ID of the other job.
        waiting: JobId,
    },
}

/// Writes the words that follow "moves" or "has moved".
impl fmt::Display for Move {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "from `{}` to `{}`", self.from, self.to)?;
        match self.cause {
            MoveCause::Speed { saved_ms } => {
                write!(f, " to end about {} sooner", fleetune_shared::format_duration(saved_ms))
            }
            MoveCause::Room { waiting } => write!(f, " to leave the larger GPU to job {waiting}"),
        }
    }
}

impl State {
    /// Returns the moves of a job that has not ended, oldest first.
    pub(crate) fn moves_of(&self, job: JobId) -> &[Move] {
        self.moves.get(&job).map_or(&[][..], Vec::as_slice)
    }

    /// Returns the move of a job whose next attempt has not begun.
    pub(crate) fn pending_move(&self, job: &Job) -> Option<&Move> {
        let goes_on = job.stop.is_none() && (job.is_running() || job.is_waiting());
        self.moves_of(job.id).last().filter(|it| goes_on && it.attempt == job.attempt)
    }

    /// Returns all such moves with their jobs.
    pub(crate) fn pending_moves(&self) -> impl Iterator<Item = (&Job, &Move)> {
        let jobs = self.moves.keys().filter_map(|id| self.job(*id));
        jobs.filter_map(|job| Some((job, self.pending_move(job)?)))
    }

    /// Asks a job to yield, and records its target. Forgets the moves of the jobs that have ended.
    pub(in crate::state) fn begin_move(&mut self, planned: Move) -> Outcome {
        let id = planned.job;
        let refuse = |why: String| Err(Refusal::Unmovable { job: id, why });
        let job = self.unended_job(id)?;
        let leaves = job.stop.is_some() || job.lease().is_some_and(|it| it.preempted_by.is_some());
        if leaves || !job.is_running() || !self.is_live(&planned.from, id, planned.attempt) {
            return refuse(format!("attempt {} is not running, or ends already", planned.attempt));
        }
        if self.agent(&planned.to).is_none_or(|agent| agent.allocations.jobs() > 0) {
            return refuse(format!("`{}` is not idle", planned.to));
        }
        let beneficiary = match planned.cause {
            MoveCause::Speed { .. } => id,
            MoveCause::Room { waiting } if self.job(waiting).is_some_and(Job::is_waiting) => {
                waiting
            }
            MoveCause::Room { waiting } => return refuse(format!("job {waiting} does not wait")),
        };
        let mut effects = job.stop(StopReason::Yield);
        self.change(id, |job| {
            if let Phase::Running(lease) = &mut job.phase {
                lease.preempted_by = Some(beneficiary);
            }
        });
        let has_ended = |id: &JobId| self.job(*id).is_none_or(Job::is_final);
        let ended: Vec<_> = self.moves.keys().copied().filter(has_ended).collect();
        for id in &ended {
            self.moves.remove(id);
        }
        self.moves.entry(id).or_default().push(planned);
        effects.extend([Effect::JobChanged(id), Effect::JobChanged(beneficiary), Effect::Replan]);
        done(effects)
    }
}
