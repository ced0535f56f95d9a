//! The key that release 7ebb097 named differently.

use serde_json::{Map, Value};

/// Its name, and its name in that release.
pub const RENAMED_KEY: (&str, &str) = ("gpu", "card");

/// Gives the keys of a recipe their current names. Of two names of a key, the later one counts, as
/// when a sweep sets a key of its recipe.
pub fn rename_recipe_keys(recipe: &mut Map<String, Value>) {
    let (new, old) = RENAMED_KEY;
    if recipe.contains_key(old) {
        let rename = |(key, value)| (if key == old { new.to_owned() } else { key }, value);
        *recipe = std::mem::take(recipe).into_iter().map(rename).collect();
    }
}
