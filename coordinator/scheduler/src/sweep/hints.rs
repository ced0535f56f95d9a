//! Conditions of the commands that the warnings of a sweep propose.

use fleetune_shared::JobId;
use fleetune_shared::view_query::GroupKind;

use crate::state::{Job, State};

/// Returns whether `job resume` takes a job.
pub(super) fn has_checkpoint(state: &State, job: JobId) -> bool {
    state.job(job).and_then(Job::resumable_checkpoint).is_some()
}

/// Returns the end of a hint whose command changes a sweep, which a running pipeline does not allow yet.
pub(super) fn when_changeable(state: &State, sweep: &str) -> String {
    let pipeline = state.sweep(sweep).and_then(|it| state.pipeline_that_uses(it));
    pipeline.map_or_else(String::new, |it| format!(" after the end of pipeline `{}`", it.spec.name))
}

/// Returns the name that means the sweep which is `stored` under a name, and no later one.
pub(super) fn name_in_command(state: &State, stored: &str) -> String {
    state.name_in_command(GroupKind::Sweep, stored)
}
