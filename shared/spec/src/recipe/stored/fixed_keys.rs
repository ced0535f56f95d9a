//! Sweeps of releases 0.5.0 to 0.8.0, which stored each key that 0.4.0 lacks as the parameter
//! `KEY: {values: [VALUE]}`. They wrote a user's own parameter with one value as a plain list.

use serde_json::{Map, Value};

/// Keys that those releases added.
const LATER_KEYS: [&str; 33] = [
    "check_result",
    "dataset_quoting",
    "do_image_splitting",
    "environment_factory",
    "eval_do_sample",
    "fan_in_fan_out",
    "first_part",
    "freeze_multi_modal_projector",
    "freeze_vision_tower",
    "image_folder",
    "image_max_pixels",
    "image_min_pixels",
    "include_expected",
    "int8_matmul",
    "layer_offloading",
    "max_soft_tokens",
    "max_tool_calling_iterations",
    "prefix_tokens",
    "prompt_style",
    "sample_by",
    "scorers",
    "shorten_prompts_to",
    "split_seed",
    "sweep_grow",
    "sweep_mean_over_seeds",
    "sweep_prune_by_loss",
    "sweep_tied_keys",
    "sweep_visions",
    "tools",
    "use_idle_gpus",
    "use_images",
    "vision",
    "with_probability",
];

/// Returns the JSON of a sweep's recipe with those parameters as plain keys.
pub(super) fn with_fixed_keys(mut recipe: Value) -> Value {
    let mut fixed = Map::new();
    if let Some(Value::Object(parameters)) = recipe.pointer_mut("/sweep/parameters") {
        parameters.retain(|key, swept| {
            let Some(value) = fixed_value(key, swept) else { return true };
            fixed.insert(key.clone(), value.clone());
            false
        });
    }
    if let Value::Object(keys) = &mut recipe {
        keys.extend(fixed);
    }
    recipe
}

/// Returns the value of the key that a parameter stands for; `None` for a user's parameter.
fn fixed_value<'a>(key: &str, swept: &'a Value) -> Option<&'a Value> {
    let [value] = swept.get("values")?.as_array()?.as_slice() else { return None };
    let is_fixed = LATER_KEYS.contains(&key) && swept.get("when").is_none() && !value.is_null();
    is_fixed.then_some(value)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_later_key_with_one_value_leaves_the_parameters() {
        let own = json!({
            "r": {"values": [4]},
            "sample_by": ["line"],
            "split_seed": {"values": [1], "when": {"r": 4}},
            "int8_matmul": {"values": [false, true]},
            "tools": {"values": [null]},
        });
        let mut stored = json!({"seed": 7, "sweep": {"parameters": own}});
        stored["sweep"]["parameters"]["scorers"] = json!({"values": [["chrf"]]});
        let expected = json!({"seed": 7, "scorers": ["chrf"], "sweep": {"parameters": own}});
        assert_eq!(with_fixed_keys(stored), expected);
    }
}
