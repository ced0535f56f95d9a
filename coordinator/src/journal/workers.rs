//! One log and one progress for a job on several GPUs.

use fleetune_scheduler::internal::workers::Workers;
use fleetune_scheduler::state::State;
use fleetune_shared::{JobId, StepMetrics};

use super::Journal;

impl Journal {
    /// Writes the step of a whole job that follows from the latest one of its worker `id`, with the
    /// prompts and the speed of all its workers.
    pub(crate) fn add_worker_step(&self, state: &State, id: JobId, metrics: StepMetrics) {
        let Some(whole) = state.job_of_worker(id) else { return };
        let step = state.prompts_done(whole, &|id| self.latest(id).map(|it| it.step));
        let latest = state.workers_of(whole.id).filter_map(|it| self.latest(it.id));
        let tokens_per_second = latest.map(|it| it.tokens_per_second).sum();
        let epoch = step as f64 / whole.steps_total.unwrap_or(1).max(1) as f64;
        if step > 0 {
            self.metrics(whole.id, &StepMetrics { step, tokens_per_second, epoch, ..metrics });
        }
    }
}
