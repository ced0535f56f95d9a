//! Outcomes of a check for scorers of any kind.

use fleetune_shared::recipe::settings::scorer::Scorer;

use super::{Outcome, RewardCheck};

/// Returns all scorers of a check in the recipe's order, each with its outcome.
#[must_use]
pub fn outcomes_of(check: &RewardCheck) -> &[(Scorer, Outcome)] {
    &check.outcomes
}

/// Adds a warning to those of a check.
pub fn add_check_warning(check: &mut RewardCheck, text: String) {
    check.added_warnings.push(text);
}
