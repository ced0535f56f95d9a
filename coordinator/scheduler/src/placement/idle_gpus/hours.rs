//! Workers and a job's limit of hours. Their time counts towards it and is spent less well than that of one GPU. So
//! they may use only the hours that the job would have left over if its own GPU computed all further steps.

use std::collections::BTreeMap;

use fleetune_shared::{Attempt, JobId};

use super::paces::StepOf;
use crate::state::{Job, State};

/// Steps without workers from which their time is known.
const TIMED_STEPS_MIN: u64 = 3;
/// Factor on that time for longer rows, validation and checkpoints.
const STEP_MARGIN: f64 = 1.25;
/// Shares of the limit above which a job takes no further worker, and gives all back.
const GROWS_TO: f64 = 0.8;
const KEEPS_TO: f64 = 0.9;

/// Share of its limit that a training would use in all if it had no workers from now on.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ProjectedHours(f64);

impl ProjectedHours {
    pub(super) fn allow_further_worker(self) -> bool {
        self.0 <= GROWS_TO
    }

    pub(super) fn allow_workers(self) -> bool {
        self.0 <= KEEPS_TO
    }
}

/// Observation of one attempt of a training that has a limit.
#[derive(Clone, Copy, Debug, Default)]
struct Observed {
    /// The first step that was seen since it last had workers, and the time.
    alone_since: Option<(u64, u64)>,
    /// Time of a step on its own GPU.
    step_ms: Option<f64>,
    projected: ProjectedHours,
}

impl Observed {
    fn see(&mut self, step_alone: Option<u64>, now_ms: u64) {
        self.alone_since = step_alone.map(|step| self.alone_since.unwrap_or((step, now_ms)));
        if let Some((step, (first, since_ms))) = step_alone.zip(self.alone_since)
            && step >= first + TIMED_STEPS_MIN
        {
            self.step_ms = Some(now_ms.saturating_sub(since_ms) as f64 / (step - first) as f64);
        }
    }
}

/// Projections of the trainings that have a limit. Only the leader knows them, so a new one times the jobs again.
#[derive(Debug, Default)]
pub(super) struct Hours(BTreeMap<(JobId, Attempt), Observed>);

impl Hours {
    pub(super) fn observe(&mut self, state: &State, step_of: StepOf<'_>, now_ms: u64) {
        let observed = state.leads().filter_map(|job| {
            let (key, ms_max) = ((job.id, job.attempt), state.limits_of_job(&job.spec).job_ms_max?);
            let step = job.progress.map(|it| it.last.0.max(step_of(job.id).unwrap_or(0)));
            let mut seen = self.0.get(&key).copied().unwrap_or_default();
            seen.see(step.filter(|_| state.workers_of(job.id).next().is_none()), now_ms);
            let left = job.steps_total.zip(step).map(|(total, step)| total.saturating_sub(step));
            let left_ms = left.zip(seen.step_ms).map(|(steps, ms)| STEP_MARGIN * steps as f64 * ms);
            let all_ms = state.whole_gpu_ms(job, now_ms) as f64 + left_ms.unwrap_or(f64::INFINITY);
            seen.projected = ProjectedHours(all_ms / ms_max.max(1) as f64);
            Some((key, seen))
        });
        self.0 = observed.collect();
    }

    pub(super) fn of(&self, job: &Job) -> ProjectedHours {
        self.0.get(&(job.id, job.attempt)).map(|it| it.projected).unwrap_or_default()
    }
}
