//! Size of a run that continues an adapter, whose rank and layers its recipe need not repeat.

use std::error::Error;
use std::path::Path;

use fleetune_estimate::Sizer;
use fleetune_model::adapter;
use fleetune_shared::internal::HasKeys;
use fleetune_shared::recipe::keys::{Fact, Key};
use fleetune_shared::{ByteSize, Recipe};

use crate::trained::without_score;

/// Returns the recipe for estimates of a prepared `recipe` that continues the adapter in `folder`: with
/// the adapter's keys if they need more memory, and otherwise the one that a fleet reserves by.
///
/// Also returns a note if the estimate rises, or if the adapter's keys cannot be used.
#[must_use]
pub fn sized_with_adapter(
    sizer: &Sizer,
    recipe: Recipe,
    folder: &Path,
) -> (Recipe, Option<String>) {
    let whole = match with_inherited_keys(sizer, &recipe, folder) {
        Ok(whole) => whole,
        Err(why) => {
            let note =
                format!("the estimate ignores the rank and the layers of init_adapter: {why}");
            return (recipe, Some(note));
        }
    };
    let [written, needed] = [&recipe, &whole].map(|it| sizer.size(it).total());
    if needed <= written {
        return (recipe, None);
    }
    let more = ByteSize(needed.0 - written.0);
    let note = format!(
        "init_adapter raises the estimate by {more}; for a fleet to reserve that, \
         repeat `r` and the other LoRA keys of its adapter_config.json in the recipe"
    );
    (whole, Some(note))
}

fn with_inherited_keys(
    sizer: &Sizer,
    recipe: &Recipe,
    folder: &Path,
) -> Result<Recipe, Box<dyn Error>> {
    let config = without_score(adapter::config_of(folder)?).to_json();
    let task = recipe.keys().task.unwrap_or_default();
    let mut keys = serde_json::to_value(recipe.keys())?;
    // Recipes have PEFT's names for these keys.
    let inherited = Key::all().filter(|key| key.has(Fact::Inherited) && key.belongs_to(task));
    for name in inherited.map(Key::name) {
        if keys[name].is_null() {
            keys[name] = config[name].clone();
        }
    }
    Ok(sizer.prepare(serde_json::from_value(keys)?)?)
}
