//! Workers and a job's limit of hours. Their time counts towards it and is spent less well than that of one GPU, so
//! they must not cost a job its end.

use crate::state::{Job, State};

/// Share of the limit that a job uses before it is judged. Until then its start distorts the cost of a step.
const JUDGED_FROM: f64 = 0.1;
/// Shares of the limit above which a job takes no further worker, and gives all back.
const GROWS_TO: f64 = 0.8;
const KEEPS_TO: f64 = 0.9;

/// Share of its limit that a training would use in all, if further steps cost as much as the mean so far.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ProjectedHours(f64);

impl ProjectedHours {
    /// Projects a job that has reached `step`, or else that of its checkpoint.
    pub(crate) fn of(state: &State, job: &Job, step: Option<u64>, now_ms: u64) -> Self {
        let Some(ms_max) = state.job_ms_max(job) else { return Self(0.0) };
        let used = state.whole_gpu_ms(job, now_ms) as f64 / ms_max.max(1) as f64;
        if used < JUDGED_FROM {
            return Self(used);
        }
        let step = step.max(job.checkpoint.as_ref().map(|it| it.step)).unwrap_or(0);
        // The steps of another job's checkpoint have cost this one nothing.
        let may_inherit = job.resumed_from.is_some() || job.attempt.0 == 1;
        let first = job.progress.filter(|_| may_inherit).map_or(0, |it| it.began.0);
        match (job.steps_total, step.saturating_sub(first)) {
            (Some(total), done @ 1..) => {
                Self(used * total.saturating_sub(first) as f64 / done as f64)
            }
            _ => Self(f64::INFINITY),
        }
    }

    pub(crate) fn allow_further_worker(self) -> bool {
        self.0 <= GROWS_TO
    }

    pub(super) fn allow_workers(self) -> bool {
        self.0 <= KEEPS_TO
    }
}
