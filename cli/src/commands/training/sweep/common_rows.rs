//! The rule that the trials of a new sweep have the same validation rows, as far as their checks show.
//!
//! A trial leaves out the validation rows that it trains on, so its keys alone do not decide that.

use std::collections::BTreeSet;

use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::recipe::defaults::EvalDefaults;
use fleetune_shared::recipe::is_task_metric;
use fleetune_shared::recipe::metric::is_scorer_metric;

use crate::Failure;

/// Most rows that a refusal lists.
const ROWS_SHOWN: usize = 50;

/// Refuses a sweep that ranks by validation rows which only some trials have. `of_trials` are their places.
pub(super) fn require_common_rows(
    file: &RecipeKeys,
    of_trials: &[Vec<u64>],
) -> Result<(), Failure> {
    let metric = file.ranking().metric;
    let is_of_tasks =
        file.eval_tasks.is_some() && (is_task_metric(&metric) || is_scorer_metric(&metric));
    if is_of_tasks || !EvalDefaults::of(file.edition()).leaves_out_trained_rows {
        return Ok(());
    }
    let mut lacking = BTreeSet::from_iter(of_trials.iter().flatten());
    lacking.retain(|row| of_trials.iter().any(|own| own.binary_search(row).is_err()));
    if lacking.is_empty() {
        return Ok(());
    }
    let shown = Vec::from_iter(lacking.iter().take(ROWS_SHOWN).map(|row| (**row + 1).to_string()));
    let more = if lacking.len() > ROWS_SHOWN { ", …" } else { "" };
    let why = format!(
        "recipe: some trials train on validation rows or drop them, so `{metric}` has other rows \
         for them, and the trials cannot be ranked by it; such rows: {}{more}",
        shown.join(", ")
    );
    Err(Failure::new("recipe", why).hint("give the sweep an `eval_dataset` without these rows"))
}
