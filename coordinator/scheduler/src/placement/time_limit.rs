//! Stop of the jobs that have reached their user's limit of time.

use fleetune_shared::stop_reason::time_limit_reason;

use crate::state::{Command, Job, State};

/// Returns the commands that stop overdue jobs and keep their weights.
pub(super) fn stops(state: &State, now_ms: u64) -> Vec<Command> {
    let stop = |job: &Job| {
        let reason = time_limit_reason(state.limits_of_job(&job.spec).job_ms_max?);
        Some(Command::Stop { job: job.id, keep: None, reason, now_ms })
    };
    state.overdue_jobs(now_ms).filter_map(stop).collect()
}
