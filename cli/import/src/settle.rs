//! Last step of a translation. Other tools pass over keys that have no effect beside the others, such
//! as `eval_steps` without held-out rows; a recipe refuses them.

use fleetune_shared::recipe::keys::{Fact, Key};
use fleetune_shared::recipe::{FinetuningTask, RecipeKeys, SurplusKey};
use serde_json::{Value, json};

use super::detect::FLEET_KEYS;
use super::{Tool, Translation, is_off, number};

/// Keys that have no effect in any tool where a recipe refuses them.
const IDLE: [&str; 23] = [
    "alpha_pattern",
    "assistant_only_loss",
    "bnb_4bit_quant_type",
    "bnb_4bit_use_double_quant",
    "completion_only_loss",
    "disable_dropout",
    "eval_on_start",
    "eval_strategy",
    "init_lora_weights",
    "label_smoothing_factor",
    "layers_to_transform",
    "lora_alpha",
    "lora_dropout",
    "loraplus_lr_ratio",
    "modules_to_save",
    "packing_strategy",
    "precompute_ref_log_probs",
    "r",
    "rank_pattern",
    "target_modules",
    "target_parameters",
    "use_dora",
    "use_rslora",
];
/// Keys that are left out with a warning, because their author expects an effect.
const EXPECTED: [&str; 5] = [
    "early_stopping_patience",
    "freeze_trainable_layers",
    "load_best_model_at_end",
    "router_aux_loss_coef",
    "unfrozen_parameters",
];

pub(super) fn settle(t: &mut Translation<'_>) {
    shares(t);
    types(t);
    while let Some(SurplusKey { key, expected, .. }) = surplus(t) {
        let is = |keys: &[&str]| keys.contains(&key.as_str());
        if is(&EXPECTED) {
            t.warn(format!("`{key}` is left out: a recipe expects it {expected}"));
        } else if is(&IDLE) || (is_of_preferences(&key) && t.tool != Tool::Trl) {
            t.ignored.push(key.clone());
        } else {
            return;
        }
        t.recipe.shift_remove(&key);
    }
}

/// Returns whether a key shapes the loss of preference tuning. In another task it is idle if the
/// config names that task, which one of TRL does not.
fn is_of_preferences(key: &str) -> bool {
    Key::named(key).is_some_and(|key| key.has(Fact::Loss) && !key.belongs_to(FinetuningTask::Sft))
}

/// Returns the first key that a recipe expects to be absent, with the condition.
fn surplus(t: &Translation<'_>) -> Option<SurplusKey> {
    let file = RecipeKeys::from_value(Value::Object(t.recipe.clone())).ok()?;
    file.without_sweep().surplus_key().filter(|it| t.recipe.contains_key(&it.key))
}

/// Translates numbers of steps below 1, which transformers takes for shares of the run.
fn shares(t: &mut Translation<'_>) {
    let steps = t.recipe.get("max_steps").and_then(number).filter(|steps| *steps > 0.0);
    for key in ["warmup_steps", "eval_steps", "save_steps"] {
        let value = t.recipe.get(key).and_then(number);
        let Some(share) = value.filter(|share| *share > 0.0 && *share < 1.0) else { continue };
        t.recipe.shift_remove(key);
        match steps {
            _ if key == "warmup_steps" => t.set("warmup_ratio", share),
            Some(steps) => t.set(key, (share * steps).ceil() as u64),
            None => t.warn(format!(
                "`{key}: {share}` is left out, because the number of steps is unknown; give it in steps"
            )),
        }
    }
}

/// Refuses values that the recipe's key does not have, such as the name of another schedule.
fn types(t: &mut Translation<'_>) {
    for (key, value) in std::mem::take(&mut t.recipe) {
        let is_read = |value: &Value| RecipeKeys::from_value(json!({key.as_str(): value})).is_ok();
        let parsed = value.as_str().and_then(|text| serde_json::from_str(text).ok());
        if is_read(&value) || FLEET_KEYS.contains(&key.as_str()) {
            t.set(&key, value);
        } else if let Some(parsed) = parsed.filter(is_read) {
            // transformers reads maps from JSON text.
            t.set(&key, parsed);
        } else if is_off(&value) {
            t.ignored.push(key);
        } else {
            t.refuse(&key, &value);
        }
    }
}
