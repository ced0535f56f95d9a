//! The seed that chooses the rows of a run.

use super::{Recipe, RecipeKeys};

/// Default of `split_seed`. It equals the default of `seed`, which the first edition splits by.
const SPLIT_SEED: u64 = 42;

/// Returns the seed of `test_split_size`; `None` if the split follows `seed`, as in the first edition.
#[must_use]
pub fn fixed_split_seed(keys: &RecipeKeys) -> Option<u64> {
    keys.split_seed.or(keys.default_since(2, Some(SPLIT_SEED), None))
}

/// Returns the seed with which a run holds out rows and mixes the rest.
#[must_use]
pub fn split_seed(recipe: &Recipe) -> u64 {
    recipe.keys().test_split_size.and(fixed_split_seed(recipe.keys())).unwrap_or(recipe.seed)
}
