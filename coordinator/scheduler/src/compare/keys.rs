//! Recipe keys that differ between runs.

use std::collections::{BTreeMap, BTreeSet};

use fleetune_shared::inputs::{JobInputs, written_recipe};
use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::recipe::keys::{Fact, Key, SlotKind};
use fleetune_shared::recipe::secrets::{has_placeholder, hide_value};
use fleetune_shared::recipe::validate::tools::ToolKeys;
use fleetune_shared::{Input, Recipe};
use serde_json::Value;

use super::files;
use super::run::WholeRun;

/// Value of one key in one run.
#[derive(Clone, Debug)]
pub(super) struct Setting {
    /// Value for users.
    pub(super) shown: Value,
    /// Text that is equal for two runs if the key has the same effect in both.
    pub(super) identity: String,
}

/// Values of the keys that differ, in their order.
pub(super) type Settings = Vec<Setting>;

/// Run in the form in which its keys are compared.
struct Side {
    written: RecipeKeys,
    recipe: Recipe,
    inputs: Vec<Input>,
    /// Whether the view of the job hides the recipe's secrets. They still tell runs apart.
    hides_secrets: bool,
}

/// Returns the keys that differ in effect, and the values of each run. Only keys count that some run
/// writes, or whose default differs between the editions of the runs.
pub(super) fn differences(runs: &[WholeRun]) -> (Vec<String>, Vec<Settings>) {
    // A recipe's template is stored in place of the model's, which must not make the models differ.
    let names_template =
        runs.iter().any(|run| JobInputs(&run.job.inputs).template_name().is_some());
    let is_compared = |input: &&Input| !(names_template && input.is_model_template());
    let side = |WholeRun { recipe, job, .. }: &WholeRun| Side {
        written: written_recipe(recipe.keys(), &job.inputs),
        recipe: recipe.clone().as_run_on(&job.model),
        inputs: job.inputs.iter().filter(is_compared).cloned().collect(),
        hides_secrets: has_placeholder(&job.recipe_json),
    };
    let sides: Vec<Side> = runs.iter().map(side).collect();
    let by_edition = keys_of_editions(&Vec::from_iter(sides.iter().map(|it| it.recipe.keys())));
    let may_differ = |key: &&Key| {
        by_edition.contains(key.name()) || sides.iter().any(|it| it.written.written(key).is_some())
    };
    let mut compared: Vec<_> =
        Key::all().filter(|key| !key.schedules()).filter(may_differ).collect();
    compared.sort_by_key(|key| key.name());
    let (mut keys, mut settings) = (Vec::new(), vec![Settings::new(); runs.len()]);
    for key in compared {
        let mut column: Vec<Setting> = sides.iter().map(|side| setting(side, key)).collect();
        if column.iter().any(|setting| setting.identity != column[0].identity) {
            show_switched_off(&mut column, &sides, key);
            tag_equal_paths(&mut column);
            keys.push(key.name().to_owned());
            settings.iter_mut().zip(column).for_each(|(row, setting)| row.push(setting));
        }
    }
    (keys, settings)
}

/// Returns the keys that a recipe leaves to a default which differs in the edition of another one.
fn keys_of_editions(recipes: &[&RecipeKeys]) -> BTreeSet<&'static str> {
    let editions = BTreeMap::from_iter(recipes.iter().map(|it| (it.defaults_edition, *it)));
    let pairs = recipes.iter().flat_map(|own| editions.values().map(move |other| (own, other)));
    pairs.flat_map(|(own, other)| own.keys_with_other_defaults(other)).collect()
}

fn setting(Side { written, recipe, inputs, hides_secrets }: &Side, key: &Key) -> Setting {
    let is_path = key.has(Fact::Path);
    let value = if is_path { written.written(key) } else { key.effective(recipe) };
    let mut shown = value.clone().unwrap_or_default();
    if *hides_secrets {
        hide_value(key.name(), &mut shown);
    }
    Setting { identity: identity(recipe, inputs, key, value), shown }
}

/// Returns a text that is equal for two runs if the `value` of a key has the same effect in both.
pub(super) fn identity(
    recipe: &Recipe,
    inputs: &[Input],
    key: &Key,
    mut value: Option<Value>,
) -> String {
    let contents = match (key.slots(), &mut value) {
        _ if ToolKeys::NAMES.contains(&key.name()) => files::tools(inputs, recipe, key.name()),
        ([SlotKind::RewardModel], Some(Value::Array(rewards))) => {
            for name in rewards.iter_mut().filter_map(|reward| reward.get_mut("python")) {
                if let Some(hash) = name.as_str().and_then(|it| files::reward_function(inputs, it))
                {
                    *name = hash.into();
                }
            }
            // The hash of a function covers its `files`, however their paths are written.
            for reward in rewards.iter_mut().filter_map(Value::as_object_mut) {
                reward.shift_remove("files");
            }
            let options = rewards.iter_mut().filter_map(Value::as_object_mut).flatten();
            for (_, model) in options.filter(|it| matches!(it.0.as_str(), "model" | "similarity")) {
                if let Some(hash) = model.as_str().and_then(|it| files::reward_model(inputs, it)) {
                    *model = hash.into();
                }
            }
            None
        }
        ([kind], _) if key.has(Fact::Path) => files::contents(inputs, *kind),
        _ => None,
    };
    contents.unwrap_or_else(|| key.identity(value))
}

/// Shows `false` for the runs without a value in effect, if all such runs write `false`, as trials of a sweep do.
/// Some switches, such as `int8_matmul`, have a value only while they are on. If any run leaves the key out,
/// the values stay `null`, because studies tell configurations apart by these values.
fn show_switched_off(column: &mut [Setting], sides: &[Side], key: &Key) {
    let writes_false = |side: &Side| side.written.written(key) == Some(false.into());
    if column.iter().zip(sides).all(|(it, side)| !it.shown.is_null() || writes_false(side)) {
        column.iter_mut().filter(|it| it.shown.is_null()).for_each(|it| it.shown = false.into());
    }
}

/// Appends a hash to values that read alike and name files with different contents.
fn tag_equal_paths(column: &mut [Setting]) {
    let mut identities: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for setting in column.iter() {
        identities.entry(setting.shown.to_string()).or_default().insert(setting.identity.clone());
    }
    for setting in column {
        let json = setting.shown.to_string();
        if identities[&json].len() > 1 {
            let hash = blake3::hash(setting.identity.as_bytes()).to_hex();
            setting.shown = files::tagged(setting.shown.as_str().unwrap_or(&json), &hash).into();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unwritten_keys_are_compared_only_if_their_defaults_may_differ() {
        let count = |texts: [&str; 2], keys: &str| {
            let recipes = texts.map(|it| RecipeKeys::read(&format!("{keys}\n{it}")).unwrap());
            keys_of_editions(&recipes.each_ref()).len()
        };
        let (editions, valid) =
            (["", "defaults_edition: 1"], "model_name_or_path: m\ndataset_name: d");
        assert_eq!(count(editions, valid), 0);
        // Without a model, no default is known to be the same.
        assert_ne!(count(editions, "dataset_name: d"), 0);
        assert_eq!(count(["", "r: 4"], "dataset_name: d"), 0);
    }
}
