//! The seed that chooses the rows of a run.

use super::Recipe;

/// Returns the seed with which a run holds out rows and mixes the rest.
#[must_use]
pub fn split_seed(recipe: &Recipe) -> u64 {
    recipe.keys().test_split_size.and(recipe.keys().split_seed).unwrap_or(recipe.seed)
}
