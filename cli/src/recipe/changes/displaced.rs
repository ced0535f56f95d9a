//! Keys of a recipe that give way to a change, because they would override or contradict it.

use fleetune_shared::recipe::keys::{Fact, Key};
use fleetune_shared::recipe::{RecipeKeys, SweepStrategy};
use serde::Deserialize;
use serde_json::{Map, Value, json};

/// Removes from `keys`, the changed form of `before`, what the changes displace. Returns those keys.
/// A key that `is_searched` has got a list of values, and counts as set.
pub(super) fn remove(
    before: &RecipeKeys,
    keys: &mut Map<String, Value>,
    is_replaced: impl Fn(&str) -> bool,
    is_searched: impl Fn(&str) -> bool,
) -> Vec<String> {
    let is_changed = |key: &str| is_replaced(key) || is_searched(key);
    let is_on = |key: &str| keys.get(key).is_some_and(|value| value != false);
    let is_set = |key: &str| is_searched(key) || (is_replaced(key) && is_on(key));
    let rivals = Key::all().filter(|key| is_set(key.name())).flat_map(Key::rivals);
    let mut rivals: Vec<&str> = rivals.copied().collect();
    if is_set("eval_steps") && keys.get("eval_strategy").is_some_and(|it| it != "steps") {
        rivals.push("eval_strategy");
    }
    rivals.retain(|key| !is_changed(key) && keys.shift_remove(*key).is_some());
    let mut removed: Vec<String> = rivals.into_iter().map(str::to_owned).collect();
    removed.extend(remove_of_earlier_strategy(before, keys));
    // A mistake that the recipe had before is reported as such.
    let mistake = surplus(before.clone());
    let gives_way = |key: &String| {
        !is_changed(key) && !Fact::Kept.holds_for(key) && Some(key) != mistake.as_ref()
    };
    loop {
        let file = RecipeKeys::from_value(Value::Object(keys.clone())).ok();
        match file.and_then(surplus).filter(gives_way) {
            Some(key) if keys.shift_remove(&key).is_some() => removed.push(key),
            _ => return removed,
        }
    }
}

/// Removes the unchanged sweep keys that only the earlier strategy takes. Returns the names of the removed keys.
fn remove_of_earlier_strategy(before: &RecipeKeys, keys: &mut Map<String, Value>) -> Vec<String> {
    let (Some(earlier), Some(Value::Object(sweep))) = (&before.sweep, keys.get_mut("sweep")) else {
        return Vec::new();
    };
    let strategy = sweep.get("strategy").and_then(|it| SweepStrategy::deserialize(it).ok());
    let strategy = strategy.filter(|it| earlier.strategy != Some(*it));
    let (values, mut removed) = (json!(earlier), Vec::new());
    for (key, _) in strategy.into_iter().flat_map(|it| earlier.surplus_keys(it)) {
        if sweep.get(key) == values.get(key) {
            sweep.shift_remove(key);
            removed.push(format!("sweep.{key}"));
        }
    }
    removed
}

/// Returns the first key that validation expects to be absent.
fn surplus(file: RecipeKeys) -> Option<String> {
    file.without_sweep().surplus_key()?.key.split('.').next().map(str::to_owned)
}
