//! End of a job before its last step, with weights of its checkpoint as the result.
//!
//! ```text
//!   Stop ──▶ the attempt yields ──▶ Queued, but never placed ──EndStop──▶ Succeeded
//!                                                                  └────▶ Cancelled (no step)
//! ```
//!
//! The totals of the result are in files, so the leader reads them and logs the outcome.

use fleetune_shared::{JobId, Stop, Weights};

use crate::state::effect::{Outcome, done};
use crate::state::jobs::job::Role;
use crate::state::{Effect, Job, Phase, Refusal, State, StopReason, StopRequest, StopResult};

impl Job {
    /// Returns whether the job waits for a GPU.
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        self.phase == Phase::Queued && self.stop.is_none() && self.caps.role == Role::Alone
    }

    /// Returns whether the job was asked to stop and its last attempt has ended.
    #[must_use]
    pub fn awaits_stop_result(&self) -> bool {
        self.phase == Phase::Queued && self.stop.is_some()
    }

    /// Converts the request to stop for clients.
    pub(crate) fn stop_view(&self) -> Option<Stop> {
        let StopRequest { keep, reason } = self.stop.clone()?;
        let weights = keep.or_else(|| Some(self.weights_to_keep()?.0)).unwrap_or(Weights::Latest);
        Some(Stop { weights, reason })
    }

    /// Returns a job that was asked to stop to the queue if its attempt has paused, or has failed
    /// after a checkpoint.
    pub(in crate::state) fn await_stop_result(&mut self, request: Option<StopRequest>) {
        let has_weights = match self.phase {
            Phase::Paused { .. } => true,
            Phase::Failed => self.checkpoint.is_some(),
            _ => false,
        };
        if has_weights && request.is_some() {
            (self.phase, self.stop) = (Phase::Queued, request);
            (self.ended_ms, self.keeps_checkpoint) = (None, false);
        }
    }
}

impl State {
    /// Returns the jobs that wait for the result of their stop.
    pub fn awaiting_stop_result(&self) -> impl Iterator<Item = &Job> {
        self.index.stopping.iter().filter_map(|id| self.job(*id))
    }

    /// Asks a job to stop. A repeated request can change only the choice of weights.
    pub(in crate::state) fn stop(
        &mut self,
        id: JobId,
        request: StopRequest,
        now_ms: u64,
    ) -> Outcome {
        let job = self.unended_job(id)?;
        let request = match &job.stop {
            Some(first) => StopRequest { keep: request.keep.or(first.keep), ..first.clone() },
            None => request,
        };
        // A trainer that has not started has no steps to save.
        let is_running = job.is_running();
        let mut effects =
            job.stop(if is_running { StopReason::Yield } else { StopReason::Cancelled });
        self.change(id, |job| {
            if !is_running {
                job.mark_lost(request.reason.clone(), now_ms);
                job.phase = Phase::Queued;
            }
            job.stop = Some(request);
        });
        effects.extend([Effect::JobChanged(id), Effect::Replan]);
        done(effects)
    }

    /// Ends a stopped job, with its result if it has one.
    pub(in crate::state) fn end_stop(
        &mut self,
        id: JobId,
        result: Option<Box<StopResult>>,
        now_ms: u64,
    ) -> Outcome {
        let job = self.unended_job(id)?;
        let Some(request) = job.stop.clone().filter(|_| job.awaits_stop_result()) else {
            return Err(Refusal::NotStopped(id));
        };
        self.change(id, |job| {
            job.failure = None;
            let Some((result, agent)) = result.zip(job.agent().cloned()) else {
                return job.end_without_result(&request.reason, now_ms);
            };
            let StopResult { weights, artifact, summary, work_hash } = *result;
            let (summary, lineage) = (Box::new(summary), job.lineage(work_hash));
            job.end(Phase::Succeeded { agent, artifact, summary, lineage }, now_ms);
            job.stop = request.is_early().then_some(StopRequest { keep: Some(weights), ..request });
        });
        done(vec![Effect::JobChanged(id), Effect::Replan])
    }
}
