//! Training on several GPUs (`use_idle_gpus`).
//!
//! Such a job has a GPU like any other, and its trainer is the *lead*. Its [workers](super::workers) compute
//! rows for that trainer. They last at most as long as its attempt, and have the same attempt number. A worker
//! keeps nothing, so its end never affects the job.

use fleetune_shared::view::JobPhase;
use fleetune_shared::{AgentName, JobId};

use crate::state::{Agent, Job, State};

impl Job {
    /// Returns whether it is a training with `use_idle_gpus`, or a worker of one.
    pub(crate) fn trains_with_workers(&self) -> bool {
        self.spec.common.spec.recipe().is_some_and(|it| it.trains_with_workers())
    }

    /// Returns whether it is such a training and has a GPU.
    pub(crate) fn is_lead(&self) -> bool {
        self.lease().is_some() && !self.is_worker() && self.trains_with_workers()
    }
}

/// A trainer of a training on several GPUs.
#[derive(Debug)]
pub struct Trainer<'a> {
    /// ID of the job, or of its worker.
    pub job: JobId,
    /// Its agent.
    pub agent: &'a Agent,
}

impl State {
    /// Iterates over the jobs that may have workers beside their own GPU.
    pub(crate) fn leads(&self) -> impl Iterator<Item = &Job> {
        let ids =
            [JobPhase::Assigned, JobPhase::Running].into_iter().flat_map(|it| self.in_phase(it));
        ids.filter_map(|id| self.job(id)).filter(|job| job.is_lead())
    }

    /// Iterates over the lead and the workers of a training.
    pub(crate) fn trainers_of<'a>(&'a self, lead: &'a Job) -> impl Iterator<Item = Trainer<'a>> {
        let trainer =
            |job: &Job| Some(Trainer { job: job.id, agent: self.agent(&job.lease()?.agent)? });
        std::iter::once(lead).chain(self.workers_of(lead.id)).filter_map(trainer)
    }

    /// Returns whether workers have changed the speed of a training.
    pub(crate) fn has_had_workers(&self, job: &Job) -> bool {
        job.trains_with_workers()
            && (!job.ended_workers.is_empty() || self.workers_of(job.id).next().is_some())
    }

    /// Iterates over the leads and workers on an agent, each with the other trainers of its job.
    pub fn peers_on(&self, agent: &AgentName) -> impl Iterator<Item = (&Job, Vec<Trainer<'_>>)> {
        self.jobs_on(agent).filter(|job| job.trains_with_workers()).filter_map(|job| {
            let others = self.trainers_of(self.job(self.whole_job(job.id))?);
            Some((job, others.filter(|it| it.job != job.id).collect()))
        })
    }
}
