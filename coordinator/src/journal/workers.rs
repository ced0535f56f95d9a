//! One log and one progress for a job on several GPUs.

use fleetune_scheduler::state::workers::saved_prompts;
use fleetune_scheduler::state::{Job, State};
use fleetune_shared::{Attempt, JobId, StepMetrics};

use super::{Journal, LogLine};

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

    /// Logs that a stopped job has finished parts after a gap, which its result lacks.
    pub(crate) fn note_later_parts(&self, job: &Job, at_ms: u64) {
        let leading = job.checkpoint.as_ref().map_or(0, |it| it.step);
        if let Some(saved) = saved_prompts(job).filter(|saved| *saved > leading) {
            let text = format!(
                "{saved} prompts are answered, but a result cannot skip the missing prompt {}; \
                 `fleetune job resume {}` keeps them all",
                leading + 1,
                job.id
            );
            self.log(job.id, &LogLine { attempt: job.attempt, at_ms, text });
        }
    }

    /// Logs how many prompts the job `id` takes over from the job `from`, which no trainer knows.
    pub(crate) fn note_resumed_parts(&self, state: &State, id: JobId, from: JobId, at_ms: u64) {
        if let Some(saved) = state.job(from).and_then(saved_prompts) {
            let text = format!("resuming with the {saved} prompts that job {from} has saved");
            self.log(id, &LogLine { attempt: Attempt(0), at_ms, text });
        }
    }
}
