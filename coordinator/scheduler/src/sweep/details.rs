//! The open view of a sweep, which orders its trials.

use fleetune_shared::SweepView;
use fleetune_shared::internal::{SweepDetails, SweepExtras, recipe_of_sweep};

use crate::state::State;

/// Joins a view with its extras, and adds those that rank its trials.
#[must_use]
pub fn ranked_sweep(state: &State, view: SweepView, mut extras: SweepExtras) -> SweepDetails {
    let seeds = state.sweep(&view.name).map(|it| recipe_of_sweep(&it.spec).averaged_seeds().len());
    extras.mean_over_seeds = seeds.filter(|count| *count > 0);
    SweepDetails::new(view, extras).with_best()
}
