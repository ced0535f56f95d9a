//! Expected end of a job for views, forecasts and moves. Placement knows only the steps of
//! checkpoints, because other steps are not replicated.

use fleetune_shared::{AttemptEnd, RungResult};

use crate::calibration::STEPS_MIN;
use crate::state::{Job, Progress, State};

/// Returns the expected end of a job on a GPU whose latest reported step is `step`. A limit of
/// hours may end it before its last step. An overdue prediction gives `None`.
#[must_use]
pub fn expected_end_ms(job: &Job, step: Option<u64>, now_ms: u64) -> Option<u64> {
    job.lease()?;
    shown(job, own_end_ms(job, step, now_ms)?, now_ms)
}

/// Returns an end as users see it: within the job's limit of hours, and not if it has passed.
pub(crate) fn shown(job: &Job, end_ms: u64, now_ms: u64) -> Option<u64> {
    (end_ms >= now_ms).then(|| end_ms.min(job.deadline_ms().unwrap_or(u64::MAX)))
}

/// Returns the end by the job's own pace, or else by the prediction at its placement.
fn own_end_ms(job: &Job, step: Option<u64>, now_ms: u64) -> Option<u64> {
    let by_steps = || {
        let began = job.progress.filter(|_| job.is_running())?.began;
        extrapolate(began, (step?, now_ms), job.steps_to_run(job.steps_total)?)
    };
    by_steps().or_else(|| job.ends_ms())
}

/// Returns the end of a job whose workers have answered `step` prompts, by their pace together.
pub(crate) fn end_of_workers_ms(job: &Job, step: u64, now_ms: u64) -> Option<u64> {
    extrapolate(job.progress?.began, (step, now_ms), job.steps_total?)
}

/// Returns the milliseconds for a step of a running job, if its own progress tells them.
pub(crate) fn step_ms(job: &Job, step: Option<u64>, now_ms: u64) -> Option<f64> {
    if !job.is_running() {
        return None;
    }
    let Progress { began, last } = job.progress?;
    let (step, ms) = match step {
        Some(step) if step >= began.0.saturating_add(STEPS_MIN) => (step, now_ms),
        _ if last.0 > began.0 => last,
        _ => return None,
    };
    Some(ms.saturating_sub(began.1) as f64 / (step - began.0) as f64)
}

/// Returns when a job leaves its GPU: at [`last_step_ms`], or at its limit of hours.
pub(crate) fn leaves_ms(
    state: &State,
    job: &Job,
    step: Option<u64>,
    factor: f64,
    now_ms: u64,
) -> Option<u64> {
    job.lease()?;
    last_step_ms(state, job, step, factor, now_ms).into_iter().chain(job.deadline_ms()).min()
}

/// Returns when a job on a GPU reaches its last step or its next rung: by its own pace, or else after
/// `factor` times the duration that the model of speed expects now.
pub(crate) fn last_step_ms(
    state: &State,
    job: &Job,
    step: Option<u64>,
    factor: f64,
    now_ms: u64,
) -> Option<u64> {
    let lease = job.lease()?;
    let scaled = |ms: u64| (ms as f64 * factor) as u64;
    let by_model = || {
        let (model, agent) = (state.speed_model(), state.agent(&lease.agent)?);
        let ms = scaled(model.time(job, agent)?.total_ms());
        // An attempt that is overdue still needs some time.
        let end_ms = lease.since_ms.saturating_add(ms).max(now_ms.saturating_add(ms / 10));
        // However long the start takes, the remaining steps follow it.
        let (done, done_ms) = match job.progress.filter(|_| job.is_running()) {
            Some(progress) => step.map_or(progress.last, |step| (step, now_ms)),
            None => (0, now_ms),
        };
        let rest = model.time_of_steps(job.steps_after(done, job.steps_total)?, job, agent)?;
        let rest_ms = scaled(rest.run_ms.saturating_add(rest.sharing_ms));
        Some(end_ms.max(done_ms.saturating_add(rest_ms)))
    };
    let end_ms = if step_ms(job, step, now_ms).is_some() { None } else { by_model() };
    end_ms.or_else(|| own_end_ms(job, step, now_ms))
}

/// Returns the time that a trial takes, as a multiple of what the model of speed expects: in its
/// current attempt, or else in the one that gave the last of its `results`.
pub(crate) fn slowness(
    state: &State,
    job: &Job,
    results: &[RungResult],
    step: Option<u64>,
    now_ms: u64,
) -> Option<f64> {
    let model = state.speed_model();
    let cost = model.cost(job.work_kind());
    let factor = if let Some(ms) = step_ms(job, step, now_ms) {
        ms / cost.step_ms(model.card_for(job, state.agent(job.agent()?)?))?
    } else {
        // After an interruption, an attempt begins at an unknown step.
        let is_whole = job.attempts.iter().rev().take(2).all(|it| it.end == AttemptEnd::Finished);
        let record = job.attempts.last().filter(|_| {
            is_whole && !job.was_stopped() && !job.is_stopping() && job.resumed_from.is_none()
        })?;
        let (last, earlier) = results.split_last()?;
        let steps = last.step.checked_sub(earlier.last().map_or(0, |result| result.step))?;
        let time = cost.time(steps, model.card_for(job, state.agent(&record.agent)?), true, 0)?;
        record.ended_ms.saturating_sub(record.started_ms) as f64 / time.total_ms() as f64
    };
    factor.is_normal().then_some(factor)
}

/// Returns the time of the step `last`, from two steps with their times.
fn extrapolate(began: (u64, u64), now: (u64, u64), last: u64) -> Option<u64> {
    let steps = now.0.checked_sub(began.0).filter(|steps| *steps >= STEPS_MIN)?;
    let (ms, left) = (now.1.saturating_sub(began.1), last.saturating_sub(now.0));
    Some(now.1.saturating_add(left.saturating_mul(ms) / steps))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_steps_of_the_current_attempt_set_the_pace() {
        assert_eq!(extrapolate((40, 1_000), (50, 2_000), 100), Some(7_000));
        assert_eq!(extrapolate((40, 1_000), (42, 2_000), 100), None);
        assert_eq!(extrapolate((40, 1_000), (30, 2_000), 100), None);
    }
}
