//! Expected end of a job as users see it. Placement knows only the steps of checkpoints, because
//! other steps are not replicated.

use crate::state::Job;

/// Number of steps of an attempt from which their pace counts.
const STEPS_MIN: u64 = 3;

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
