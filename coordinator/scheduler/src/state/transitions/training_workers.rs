//! End of the workers of a training.

use fleetune_shared::{AttemptEnd, JobId};

use crate::state::jobs::ended_worker::EndedWorker;
use crate::state::log::record::Measured;
use crate::state::{Effect, Job, Phase, State, StopReason};

/// Time after which a worker has been of use, so that earlier failures on its agent no longer count. One that
/// its lead never reaches ends sooner.
const USEFUL_MS_MIN: u64 = 30 * 60_000;

impl State {
    /// Gives a worker the priority of its `lead`. Removes it if either has left its GPU.
    pub(super) fn follow_lead(&mut self, id: JobId, lead: JobId) -> Vec<Effect> {
        let (Some(job), Some(worker)) = (self.job(lead), self.job(id)) else { return Vec::new() };
        if worker.lease().is_none() || job.lease().is_none() || job.attempt != worker.attempt {
            return self.end_training_worker(id);
        }
        let priority = job.spec.priority;
        self.change(id, |worker| worker.spec.priority = priority);
        Vec::new()
    }

    /// Takes a worker from its GPU, if it still has one, and removes it. Its job gets its time on the GPU.
    pub(super) fn end_training_worker(&mut self, id: JobId) -> Vec<Effect> {
        let (lead, now_ms) = (self.whole_job(id), self.clock_ms);
        let Some(worker) = self.job(id).filter(|_| lead != id) else { return Vec::new() };
        let (mut effects, failure) = (worker.stop(StopReason::Cancelled), own_failure(worker));
        self.change(id, |worker| {
            worker.record(AttemptEnd::Released, Measured::default(), now_ms);
            worker.phase = Phase::Queued;
        });
        self.workers.remove(&id);
        let Some(worker) = self.jobs.remove(&id) else { return effects };
        self.index.remove(&worker);
        let gpu_ms = worker.gpu_ms(now_ms);
        if let Some(sweep) = self.job(lead).and_then(|job| job.spec.sweep.clone())
            && let Some(sweep) = self.sweeps.get_mut(&sweep)
        {
            sweep.gpu_ms += gpu_ms;
        }
        self.change(lead, |job| {
            job.gpu_ms_unrecorded += gpu_ms;
            let Some(agent) = worker.agent() else { return };
            let ended = job.ended_workers.entry(agent.clone()).or_default();
            if gpu_ms >= USEFUL_MS_MIN {
                ended.failures = 0;
            }
            if let Some(why) = failure {
                *ended = EndedWorker { failures: ended.failures + 1, failed_ms: now_ms, why };
            }
        });
        effects.extend([Effect::JobChanged(id), Effect::JobChanged(lead), Effect::Replan]);
        effects
    }
}

/// Returns why a worker has failed or was given back. One that was lost or has yielded has no such cause.
fn own_failure(worker: &Job) -> Option<String> {
    let is_declined =
        worker.agent().is_some_and(|it| worker.lease().is_none() && worker.avoids.contains_key(it));
    worker
        .failure
        .as_ref()
        .filter(|it| it.kind.is_some() || is_declined)
        .map(|it| it.message.clone())
}
