//! Resuming from checkpoints of the releases. A run ends by the rules that it began with.

mod names;

use fleetune_data::RowRules;
use fleetune_shared::{BlobHash, FailureKind, Recipe, TrainerEvent};
use indexmap::IndexMap;

use crate::checkpoint::State;
use crate::{EngineError, Observer, Result};

/// Returns the recipe with the checkpoint's patterns, if those are its own in sorted order.
pub(crate) fn recipe(
    recipe: &Recipe,
    earlier: Option<&State>,
    observer: &mut dyn Observer,
) -> Result<Recipe> {
    let Some(State { recipe: then, .. }) = earlier else { return Ok(recipe.clone()) };
    let mut file = recipe.file().clone();
    let ranks = sort_as(file.rank_pattern.as_mut(), then.rank_pattern.as_ref());
    let alphas = sort_as(file.alpha_pattern.as_mut(), then.alpha_pattern.as_ref());
    if !ranks && !alphas {
        return Ok(recipe.clone());
    }
    let message = "`rank_pattern` and `alpha_pattern` apply in sorted order, as in the checkpoint";
    observer.event(TrainerEvent::Log { message: message.into() });
    Recipe::try_from(file).map_err(|error| EngineError::input(error.to_string()))
}

/// Sorts `now` if that gives `then`. Returns whether the order changed.
fn sort_as<T: PartialEq>(
    now: Option<&mut IndexMap<String, T>>,
    then: Option<&IndexMap<String, T>>,
) -> bool {
    let (Some(now), Some(then)) = (now, then) else { return false };
    // Maps are equal in any order.
    let changes = now == then && then.keys().is_sorted() && !now.keys().is_sorted();
    if changes {
        now.sort_keys();
    }
    changes
}

/// Loads the data by the current rules, unless only those of a release give the checkpoint's rows.
/// `hash` returns the hash of the training rows.
pub(crate) fn datasets<T>(
    load: impl Fn(RowRules) -> Result<T>,
    hash: impl Fn(&T) -> BlobHash,
    earlier: Option<&State>,
    observer: &mut dyn Observer,
) -> Result<T> {
    let current = load(RowRules::Current);
    let Some(earlier) = earlier else { return current };
    let matches = |data: &Result<T>| data.as_ref().is_ok_and(|data| hash(data) == earlier.data);
    if matches(&current) {
        return current;
    }
    for rules in [RowRules::Third, RowRules::Previous, RowRules::Legacy] {
        let data = load(rules);
        if matches(&data) {
            let message = "rows are rendered as by the earlier version that began this run";
            observer.event(TrainerEvent::Log { message: message.into() });
            return data;
        }
        // A fault of the machine does not show that the data differs.
        if data.as_ref().is_err_and(|error| error.kind() != FailureKind::Input) {
            return data;
        }
    }
    current
}
