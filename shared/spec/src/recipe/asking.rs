//! The way in which a recipe asks its model.

use super::{Prompting, Recipe};

/// Returns all keys of a recipe that shape a prompt, also those that
/// [`DataSettings`](super::DataSettings) has no field for.
#[must_use]
pub fn prompting_of_recipe(recipe: &Recipe) -> Prompting {
    let mut prompting = recipe.data.prompting();
    prompting.layout.shorten_prompts_to = recipe.keys().shorten_prompts_to;
    prompting
}
