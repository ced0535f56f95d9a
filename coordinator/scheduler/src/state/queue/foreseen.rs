//! Changes with which a forecast or an outlook prepares its own copy of the state. They bypass the log
//! and some indexes, so only the planner may read that copy.

use fleetune_shared::{AgentName, JobId, JobSpec};

use super::index::JobClass;
use crate::state::{Job, Phase, Reservation, State};

impl State {
    /// Returns the job that a submission would create, without an ID.
    pub(crate) fn unsubmitted_job(&self, spec: JobSpec, now_ms: u64) -> Job {
        let job = Job::accepted(JobId(0), spec, now_ms);
        Job { caps: self.limits.caps(&job), ..job }
    }

    /// Adds or replaces a job that a forecast may queue later. Its class exists from now on, even
    /// without a waiting job.
    pub(crate) fn foresee(&mut self, job: Job) {
        self.index.classes.entry(JobClass::of(&job)).or_default();
        self.foresee_again(job);
    }

    /// Does the same for a job that differs from a foreseen one only in its ID.
    pub(crate) fn foresee_again(&mut self, job: Job) {
        self.next_job = self.next_job.max(job.id.0);
        self.jobs.insert(job.id, job.into());
    }

    /// Takes a job from its GPU for good.
    pub(crate) fn foresee_leaving(&mut self, job: JobId) {
        self.change(job, |job| job.phase = Phase::Cancelled);
    }

    /// Undoes [`Self::foresee_leaving`] for a job as it was before. Its user's usage stays too high.
    pub(crate) fn foresee_staying(&mut self, before: &Job) {
        self.change(before.id, |job| job.phase = before.phase.clone());
    }

    /// Sets the time at which a job is expected to leave an agent's GPU.
    pub(crate) fn foresee_end(&mut self, job: JobId, agent: &AgentName, ends_ms: Option<u64>) {
        let Some(agent) = self.agents.get_mut(agent) else { return };
        for reservation in agent.allocations.free(|reservation| reservation.job == job) {
            agent.allocations.reserve(Reservation { ends_ms, ..reservation });
        }
    }
}
