//! Limits of a job's user, as reasons and as numbers.

use fleetune_shared::JobLimit;

use super::ExplainContext;
use crate::state::{Job, ResourceRequest};

impl ExplainContext<'_> {
    /// Returns the limits that concern a job which has not ended.
    pub(super) fn limits(&self, job: &Job) -> Vec<JobLimit> {
        if job.is_final() {
            return Vec::new();
        }
        let limits = self.state.limits_of_job(&job.spec);
        let (requested, max) = (job.spec.priority, job.priority());
        let priority = (max < requested).then_some(JobLimit::Priority { requested, max });
        let in_use = self.state.gpus_in_use(&job.spec.user);
        let gpus = limits.gpus_max.map(|max| JobLimit::Gpus { in_use, max });
        let time = limits.job_ms_max.map(|max_ms| JobLimit::Time {
            used_ms: self.state.whole_gpu_ms(job, self.now_ms()),
            expected_ms: self.whole_ms(job),
            max_ms,
        });
        [priority, gpus, time].into_iter().flatten().collect()
    }

    /// Returns the expected time on GPUs over all attempts: on the job's GPU, or else on the fastest
    /// one that can hold it. `None` while it has workers.
    fn whole_ms(&self, job: &Job) -> Option<u64> {
        if self.state.shares_of(job.id).next().is_some() {
            return None;
        }
        if job.lease().is_some() {
            return Some(job.gpu_ms(job.ends_ms()?.max(self.now_ms())));
        }
        let request = ResourceRequest::for_job(job);
        let supply = self.state.supply();
        let agents = self.state.agents().filter(|agent| supply.can_run(&request, agent));
        let fastest = agents.filter_map(|agent| self.state.ms_expected(job, agent)).min()?;
        Some(job.gpu_ms_ended().saturating_add(fastest))
    }

    /// Returns the reason of a waiting job whose user has all GPUs that the limit allows.
    pub(super) fn at_gpu_limit(&self, job: &Job) -> Option<String> {
        let is_limited = job.is_waiting() && self.state.is_at_gpu_limit(&job.spec);
        self.gpu_limit_text(job).filter(|_| is_limited)
    }

    /// Returns the reason of a waiting job if earlier jobs of its user wait for the GPUs that the
    /// limit still allows.
    pub(super) fn behind_gpu_limit(&self, job: &Job) -> Option<String> {
        let text = self.gpu_limit_text(job)?;
        let is_behind = self.rank(job.id) >= self.order().within_limits;
        is_behind.then(|| format!("{text}; the user's earlier jobs wait for the rest"))
    }

    fn gpu_limit_text(&self, job: &Job) -> Option<String> {
        let max = self.state.limits_of_job(&job.spec).gpus_max?;
        let (user, gpus) = (&job.spec.user, if max == 1 { "GPU" } else { "GPUs" });
        let whose =
            if user.is_empty() { "jobs without a user".into() } else { format!("`{user}`") };
        Some(format!("limit of {max} {gpus} for {whose}, {} in use", self.state.gpus_in_use(user)))
    }

    /// Suggests what lets a job start that waits for its user's limit of GPUs.
    pub(super) fn gpu_limit_hint(&self, job: &Job) -> Option<String> {
        self.at_gpu_limit(job)?;
        let raise = "an admin raises the limit with `fleetune limits set`";
        Some(match self.state.limits_of_job(&job.spec).gpus_max {
            Some(0) => format!("the job waits until {raise}"),
            _ => {
                format!("the job waits until other jobs of its user end or are stopped, or {raise}")
            }
        })
    }
}
