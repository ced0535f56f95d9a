//! The decision that a sweep ends without a winner, because its trials had different validation rows.
//!
//! A submission does not show all such differences: each trial leaves out the rows that it has learned,
//! and those that are too long for it. The decision goes into the log as the sweep's note, so it outlasts
//! the files of the trials.

use fleetune_shared::conditions::{Aspect, differences};
use fleetune_shared::sweep_ranking::UNLIKE_ROWS;

use crate::compare::trainings::Training;
use crate::state::{State, Sweep};

/// Returns the note with which a sweep ends. `early` says why it ends early, if it does.
pub(super) fn final_note(state: &State, sweep: &Sweep, early: Option<String>) -> Option<String> {
    if sweep.spec.recipe.default_since(2, true, false) && has_unlike_rows(state, sweep) {
        let early = early.map(|it| format!("; also, {it}")).unwrap_or_default();
        return Some(format!(
            "{UNLIKE_ROWS}; test them on one file with `fleetune eval --sweep NAME --data FILE`, and \
             rank them with `fleetune compare`{early}"
        ));
    }
    early
}

fn has_unlike_rows(state: &State, sweep: &Sweep) -> bool {
    let metric = sweep.spec.recipe.ranking().metric;
    let complete = sweep.trials.iter().filter(|it| state.final_result(it).is_some());
    let jobs = complete.filter_map(|trial| state.job(trial.job?));
    let all = Vec::from_iter(jobs.map(|job| Training::of_job(job).conditions(&metric)));
    differences(&Vec::from_iter(&all)).iter().any(|it| it.aspect == Aspect::Rows)
}
