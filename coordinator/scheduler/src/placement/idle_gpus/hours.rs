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
    /// The latest step; `None` while it has workers.
    step_alone: Option<u64>,
    /// The first step that it was seen to reach since then, and the time.
    alone_since: Option<(u64, u64)>,
    /// Time of a step on its own GPU.
    step_ms: Option<f64>,
    projected: ProjectedHours,
}

impl Observed {
    /// Only a change of the step tells a time. The first step that a leader sees may be an old one, or that of an
    /// earlier attempt.
    fn see(&mut self, step_alone: Option<u64>, now_ms: u64) {
        let before = std::mem::replace(&mut self.step_alone, step_alone);
        let Some((before, step)) = before.zip(step_alone) else {
            self.alone_since = None;
            return;
        };
        match self.alone_since.filter(|_| step > before) {
            _ if step == before => {}
            None => self.alone_since = Some((step, now_ms)),
            Some((first, since_ms)) if step >= first + TIMED_STEPS_MIN => {
                self.step_ms = Some(now_ms.saturating_sub(since_ms) as f64 / (step - first) as f64);
            }
            Some(_) => {}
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the time of a step if the leader sees these steps, one each second.
    fn step_ms(steps: &[u64]) -> Option<f64> {
        let mut seen = Observed::default();
        steps.iter().zip(0..).for_each(|(step, second)| seen.see(Some(*step), 1_000 * second));
        seen.step_ms
    }

    #[test]
    fn an_old_step_or_that_of_an_earlier_attempt_is_not_timed() {
        assert_eq!(step_ms(&[100, 151, 151, 152, 152, 153, 153]), None);
        assert_eq!(step_ms(&[100, 151, 151, 152, 152, 153, 153, 154, 154]), Some(2_000.0));
        assert_eq!(step_ms(&[150, 150, 150, 101, 102, 103, 104]), Some(1_000.0));
        assert_eq!(step_ms(&[100, 150, 101, 102, 103, 104]), Some(1_000.0));
    }
}
