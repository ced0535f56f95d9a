//! The recipe in the JSON output of `init`.

use fleetune_shared::Recipe;
use fleetune_shared::recipe::{HeldOut, RecipeKeys};

/// Returns the `keys` that `init` has written, with the default of `per_device_eval_batch_size` if the
/// micro-batch is smaller.
pub(super) fn with_eval_batch_size(mut keys: RecipeKeys, recipe: &Recipe) -> RecipeKeys {
    let rows = recipe.evaluation.micro_batch;
    if recipe.data.held_out != HeldOut::None && recipe.batching.micro_batch < rows {
        keys.per_device_eval_batch_size = Some(rows as u64);
    }
    keys
}
