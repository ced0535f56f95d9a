//! The input of all forecasts: a copy of the state that knows the latest steps of running jobs.

use fleetune_shared::JobId;
use fleetune_shared::view::JobPhase;

use crate::state::{Job, State};
use crate::time_left::{end_of_workers_ms, last_step_ms, leaves_ms, shown};

/// Returns whether a list of jobs can have an expected start.
#[must_use]
pub fn has_queued_jobs(state: &State) -> bool {
    !state.in_phase(JobPhase::Queued).is_empty()
}

/// Returns whether any job takes steps, which change a forecast without changing the state.
#[must_use]
pub fn has_running_jobs(state: &State) -> bool {
    !state.in_phase(JobPhase::Running).is_empty()
}

/// Returns the expected end of a job on a GPU, by its latest `step` or the current model of speed.
#[must_use]
pub fn live_end_ms(state: &State, job: &Job, step: Option<u64>, now_ms: u64) -> Option<u64> {
    if job.uses_workers() {
        return end_of_workers_ms(job, step?, now_ms);
    }
    shown(job, last_step_ms(state, job, step, 1.0, now_ms)?, now_ms)
}

/// Returns a copy whose speeds and expected ends follow `step_of`, the latest step of a running job.
/// Steps are not replicated, so no decision may rest on it.
#[must_use]
pub fn with_live_steps(
    state: &State,
    step_of: &dyn Fn(JobId) -> Option<u64>,
    now_ms: u64,
) -> State {
    let mut live = state.clone();
    for job in state.in_phase(JobPhase::Running) {
        if let Some(step) = step_of(job) {
            live.time_live_step(job, step, now_ms);
        }
    }
    for reservation in state.agents().flat_map(|agent| &agent.allocations.reservations) {
        renew_end(&mut live, reservation.job, step_of(reservation.job), 1.0, now_ms);
    }
    live
}

/// Sets the expected end of a job on a GPU to [`leaves_ms`].
pub(super) fn renew_end(copy: &mut State, id: JobId, step: Option<u64>, factor: f64, now_ms: u64) {
    let Some(job) = copy.job(id) else { return };
    let Some(agent) = job.lease().map(|lease| lease.agent.clone()) else { return };
    let ends_ms = leaves_ms(copy, job, step, factor, now_ms);
    copy.foresee_end(id, &agent, ends_ms);
}
