//! A generation or a training that takes idle GPUs, as the planner sees both.

use super::hours::{Hours, ProjectedHours};
use super::lead;
use super::paces::{Paces, StepOf};
use super::split::Split;
use crate::placement::outlook::Leave;
use crate::state::workers::WorkerChange;
use crate::state::{Agent, Command, Job, State};

pub(super) enum Taker<'a> {
    Generation(Split<'a>),
    Training(&'a Job, ProjectedHours),
}

/// A worker with the changes that end it. They are `None` if it ends by then anyway.
pub(super) struct Holder<'a> {
    pub(super) worker: &'a Job,
    pub(super) agent: &'a Agent,
    after_part: Option<WorkerChange>,
    at_once: Option<WorkerChange>,
}

impl Holder<'_> {
    pub(super) fn end(&self, leave: Leave) -> Option<WorkerChange> {
        match leave {
            Leave::AfterPart => self.after_part.clone(),
            Leave::AtOnce => self.at_once.clone(),
        }
    }
}

impl<'a> Taker<'a> {
    /// Returns the jobs that can have further workers, or have some.
    pub(super) fn all(state: &'a State, step_of: StepOf<'_>, hours: &Hours) -> Vec<Self> {
        let splits = state.on_several_gpus().filter_map(|it| Split::of(state, it, step_of));
        let training = |job: &'a Job| Self::Training(job, hours.of(job));
        splits.map(Self::Generation).chain(state.leads().map(training)).collect()
    }

    pub(super) fn job(&self) -> &'a Job {
        match self {
            Self::Generation(split) => split.job,
            Self::Training(job, _) => job,
        }
    }

    pub(super) fn workers(&self, state: &'a State) -> Vec<Holder<'a>> {
        match self {
            Self::Generation(split) => Vec::from_iter(split.workers.iter().map(|it| Holder {
                worker: it.worker,
                agent: it.agent,
                after_part: it.shortened(Leave::AfterPart),
                at_once: it.shortened(Leave::AtOnce),
            })),
            // It has nothing to save, and its lead computes its rows of the present step.
            Self::Training(job, _) => {
                Vec::from_iter(state.workers_of(job.id).filter_map(|worker| {
                    let (agent, end) =
                        (state.agent(worker.agent()?)?, WorkerChange::Leave { worker: worker.id });
                    Some(Holder {
                        worker,
                        agent,
                        after_part: Some(end.clone()),
                        at_once: Some(end),
                    })
                }))
            }
        }
    }

    /// Returns the end of a worker, if the job needs the rest of its hours for its own GPU.
    pub(super) fn end_for_hours(&self, state: &'a State) -> Option<WorkerChange> {
        let is_short = matches!(self, Self::Training(_, hours) if !hours.allow_workers());
        is_short.then(|| self.workers(state).first()?.end(Leave::AtOnce))?
    }

    pub(super) fn may_grow(&self, now_ms: u64) -> bool {
        match self {
            Self::Generation(split) => split.may_grow(now_ms),
            Self::Training(job, hours) => lead::may_grow(job) && hours.allow_further_worker(),
        }
    }

    /// Returns the assignment of a worker to the best of the `idle` GPUs, if any helps.
    pub(super) fn further_worker(
        &self,
        state: &State,
        idle: &[&Agent],
        paces: &Paces,
        now_ms: u64,
    ) -> Option<(Command, WorkerChange)> {
        match self {
            Self::Generation(split) => split.further_worker(state, idle, paces, now_ms),
            Self::Training(job, _) => lead::further_worker(state, job, idle, now_ms),
        }
    }
}
