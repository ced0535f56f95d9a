//! Resuming from checkpoints of the releases. A run ends by the rules that it began with.

use std::path::Path;

use fleetune_model::ModelFingerprint;
use fleetune_model::adapter::Adapter;
use fleetune_shared::{BlobHash, FailureKind, Recipe, TrainerEvent};
use indexmap::IndexMap;

use crate::checkpoint::state::State;
use crate::{EngineError, Observer, Result};

/// Returns the recipe with the checkpoint's patterns, if those are its own in sorted order.
pub(crate) fn recipe(
    recipe: &Recipe,
    earlier: Option<&State>,
    observer: &mut dyn Observer,
) -> Result<Recipe> {
    let Some(State { recipe: then, .. }) = earlier else { return Ok(recipe.clone()) };
    let mut file = recipe.keys().clone();
    let ranks = sort_as(file.rank_pattern.as_mut(), then.rank_pattern.as_ref());
    let alphas = sort_as(file.alpha_pattern.as_mut(), then.alpha_pattern.as_ref());
    if !ranks && !alphas {
        return Ok(recipe.clone());
    }
    let message = "this run resumes a checkpoint of an earlier version, so the first match in the \
                   alphabetical order of `rank_pattern` and `alpha_pattern` applies, as it did then";
    observer.event(TrainerEvent::Log { message: message.into() });
    Recipe::try_from(file).map_err(|error| EngineError::input(error.to_string()))
}

/// Returns whether `recipe` takes a reward `adapter` that was not trained on the model at `base`. Releases
/// up to 0.8.0 took a fine-tune in another type for the same base, and checked no adapter without a fingerprint.
pub(crate) fn takes_reward_adapter(
    recipe: &Recipe,
    adapter: &Adapter,
    base: &Path,
) -> Result<bool> {
    if !recipe.keys().edition().allows_other_base() {
        return Ok(false);
    }
    let Some(own) = adapter.base() else { return Ok(true) };
    let found = ModelFingerprint::of(base)?;
    Ok(own.is_identical(&found) || own.is_related_in_other_type(&found))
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

/// Loads data in the `current` way, unless only one of the `released` ways gives the checkpoint's
/// rows; then it logs `message`. `hash` returns the hash of the training rows.
pub(crate) fn data<W: Copy, T>(
    (current, released, message): (W, &[W], &str),
    mut load: impl FnMut(W, &mut dyn Observer) -> Result<T>,
    hash: impl Fn(&T) -> BlobHash,
    earlier: Option<&State>,
    observer: &mut dyn Observer,
) -> Result<T> {
    let is_final = |loaded: &Result<T>| {
        earlier.is_none_or(|earlier| match loaded {
            Ok(data) => hash(data) == earlier.data,
            // A fault of the machine does not show that the data differs.
            Err(error) => error.kind() != FailureKind::Input,
        })
    };
    let current = load(current, observer);
    if is_final(&current) {
        return current;
    }
    match released.iter().map(|way| load(*way, observer)).find(is_final) {
        Some(found) => {
            found.inspect(|_| observer.event(TrainerEvent::Log { message: message.into() }))
        }
        None => current,
    }
}
