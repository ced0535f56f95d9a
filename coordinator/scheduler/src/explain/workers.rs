//! Explanations of workers: for their job, and for a job that waits for the GPU of one.

use std::collections::BTreeMap;

use fleetune_shared::AgentName;

use super::ExplainContext;
use crate::placement::idle_gpus::lead::{AT_GPU_LIMIT, fits, may_grow, obstacle};
use crate::placement::open_agents;
use crate::placement::outlook::Outlook;
use crate::state::Job;

impl ExplainContext<'_> {
    fn outlook(&self) -> &Outlook {
        self.outlook.get_or_init(|| Outlook::of_queue(self.state, self.liveness, self.now_ms()))
    }

    /// Returns the reason of a waiting job that gets the GPU of a job with `use_idle_gpus`.
    pub(super) fn worker_reason(&self, job: &Job) -> Option<String> {
        let state = self.state;
        if !state.has_job_on_several_gpus()
            || self.forecast().borrow().starts_now(job.id, self.now_ms())
        {
            return None;
        }
        let outlook = self.outlook();
        let agent = outlook.agent_of(job.id)?;
        let mut leaving = outlook.leaving().filter_map(|(worker, _)| state.job(worker));
        let worker = leaving.find(|worker| worker.agent() == Some(agent))?;
        let whole = state.whole_job(worker.id);
        let end = if worker.trains_with_workers() {
            "left it"
        } else {
            "finished its present part there"
        };
        Some(format!("gets `{agent}` when job {whole} has {end}"))
    }

    /// Lists the agents of a job's workers.
    pub(super) fn agents_of_workers(&self, job: &Job) -> String {
        let agents = self.state.workers_of(job.id).filter_map(Job::agent);
        Vec::from_iter(agents.map(|agent| format!("`{agent}`"))).join(", ")
    }

    /// Continues the summary of a training with `use_idle_gpus`: with its other GPUs, and with the reason
    /// for each idle one that it does not use.
    pub(super) fn other_gpus(&self, job: &Job) -> String {
        let (state, now_ms) = (self.state, self.now_ms());
        if !job.is_lead() {
            return String::new();
        }
        let workers = self.agents_of_workers(job);
        let mut text =
            if workers.is_empty() { workers } else { format!(", and also on {workers}") };
        if !may_grow(job) {
            return text;
        }
        let mut idle: BTreeMap<String, Vec<&AgentName>> = BTreeMap::new();
        for agent in
            open_agents(state, self.liveness, now_ms).filter(|it| it.allocations.jobs() == 0)
        {
            let why = match obstacle(state, job, agent, now_ms) {
                _ if !fits(state, job, agent, now_ms) => "the job does not fit it".into(),
                Some(obstacle) => obstacle.to_string(),
                None if state.is_at_gpu_limit(&job.spec) => AT_GPU_LIMIT.into(),
                None if self.outlook().wants(agent, job) => "other work gets it".into(),
                None if state.limits_of_job(&job.spec).job_ms_max.is_some() => {
                    "it joins only if the job's steps show that its limit of hours leaves time for it"
                        .into()
                }
                None => "it is about to join, or other work gets it".into(),
            };
            idle.entry(why).or_default().push(&agent.name);
        }
        for (why, agents) in idle {
            text += &format!("; `{}` is idle, but {why}", agents[0]);
            if let more @ 1.. = agents.len() - 1 {
                text += &format!(" (the same holds for {more} more)");
            }
        }
        text
    }
}
