//! Reason of a job that waits for the GPU of a worker.

use super::ExplainContext;
use crate::placement::outlook::Outlook;
use crate::state::Job;

impl ExplainContext<'_> {
    /// Returns the reason of a waiting job that gets the GPU of a job with `use_idle_gpus`.
    pub(super) fn worker_reason(&self, job: &Job) -> Option<String> {
        let state = self.state;
        if !state.has_job_on_several_gpus()
            || self.forecast().borrow().starts_now(job.id, self.now_ms())
        {
            return None;
        }
        let outlook =
            self.outlook.get_or_init(|| Outlook::of_queue(state, self.liveness, self.now_ms()));
        let agent = outlook.agent_of(job.id)?;
        let mut leaving = outlook.leaving().filter_map(|(worker, _)| state.job(worker));
        let worker = leaving.find(|worker| worker.agent() == Some(agent))?;
        let whole = state.whole_job(worker.id);
        Some(format!("gets `{agent}` when job {whole} has finished its present part there"))
    }
}
