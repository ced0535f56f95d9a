//! Expected end of a job as users see it. Placement knows only the steps of checkpoints, because
//! other steps are not replicated.

use fleetune_shared::{AttemptEnd, RungResult};

use crate::state::log::timing::LIVE_STEPS_MIN;
use crate::state::{Job, Progress, State};

/// Returns the expected end of a job on a GPU whose latest reported step is `step`. A limit of
/// hours may end it before its last step.
#[must_use]
pub fn expected_end_ms(job: &Job, step: Option<u64>, now_ms: u64) -> Option<u64> {
    job.lease()?;
    let by_steps = || {
        let began = job.progress.filter(|_| job.is_running())?.began;
        extrapolate(began, (step?, now_ms), job.steps_to_run(job.steps_total)?)
    };
    let end_ms = by_steps().or_else(|| job.ends_ms())?;
    Some(job.deadline_ms().map_or(end_ms, |deadline_ms| deadline_ms.min(end_ms)))
}

/// Returns the milliseconds for a step of a running job, if its own progress tells them.
pub(crate) fn step_ms(job: &Job, step: Option<u64>, now_ms: u64) -> Option<f64> {
    if !job.is_running() {
        return None;
    }
    let Progress { began, last } = job.progress?;
    let (step, ms) = match step {
        Some(step) if step >= began.0.saturating_add(LIVE_STEPS_MIN) => (step, now_ms),
        _ if last.0 > began.0 => last,
        _ => return None,
    };
    Some(ms.saturating_sub(began.1) as f64 / (step - began.0) as f64)
}

/// Returns when a job leaves its GPU: by its own pace, or else after `factor` times the duration that
/// the model of speed expects now.
pub(crate) fn leaves_ms(
    state: &State,
    job: &Job,
    step: Option<u64>,
    factor: f64,
    now_ms: u64,
) -> Option<u64> {
    let lease = job.lease()?;
    let by_model = || {
        let ms = (state.ms_expected(job, state.agent(&lease.agent)?)? as f64 * factor) as u64;
        // An attempt that is overdue still needs some time.
        Some(lease.since_ms.saturating_add(ms).max(now_ms.saturating_add(ms / 10)))
    };
    let end_ms = if step_ms(job, step, now_ms).is_some() { None } else { by_model() };
    let end_ms = end_ms.or_else(|| expected_end_ms(job, step, now_ms));
    end_ms.into_iter().chain(job.deadline_ms()).min()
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
        ms / cost.step_ms(model.card(state.agent(job.agent()?)?))?
    } else {
        // After an interruption, an attempt begins at an unknown step.
        let is_whole = job.attempts.iter().rev().take(2).all(|it| it.end == AttemptEnd::Finished);
        let record = job
            .attempts
            .last()
            .filter(|_| is_whole && job.stop.is_none() && job.resumed_from.is_none())?;
        let (last, earlier) = results.split_last()?;
        let steps = last.step.checked_sub(earlier.last().map_or(0, |result| result.step))?;
        let time = cost.time(steps, model.card(state.agent(&record.agent)?), true, 0)?;
        record.ended_ms.saturating_sub(record.started_ms) as f64 / time.total_ms() as f64
    };
    factor.is_normal().then_some(factor)
}

/// Returns the time of the step `last`, from two steps with their times.
fn extrapolate(began: (u64, u64), now: (u64, u64), last: u64) -> Option<u64> {
    let steps = now.0.checked_sub(began.0).filter(|steps| *steps >= LIVE_STEPS_MIN)?;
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
