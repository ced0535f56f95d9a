//! Decision whether a file is a recipe or a config of another tool.
//!
//! Axolotl and LLaMA-Factory name their data by other keys than a recipe. TRL shares most keys with
//! recipes, but trains the whole model by default, so one key of TRL never decides that.

use std::sync::LazyLock;

use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::recipe::keys::{Key, Topic};
use serde_json::{Map, Value};

use super::{Tool, online_keys};
use crate::ImportError;

/// Switch of Axolotl for frozen blocks.
pub(super) const LAYERS: &str = "layer_offloading";

/// Returns whether a key of recipes has a value that only a translation reads. Up to 0.6.0,
/// `layer_offloading` was a key of Axolotl alone, and a recipe could give it any value.
pub fn has_borrowed_value(key: &str, value: &Value) -> bool {
    key == LAYERS && !value.is_boolean() && !value.is_null()
}

/// Kind of file that a command expects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expected {
    /// A recipe or a config.
    Any,
    /// A config of another tool, unless its keys show otherwise.
    Config,
    /// A config of TRL for this task.
    Trl(&'static str),
}

impl Expected {
    pub(super) fn task(self) -> Option<&'static str> {
        match self {
            Self::Trl(task) => Some(task),
            Self::Any | Self::Config => None,
        }
    }
}

/// Keys of a recipe that a config of any tool may have.
pub(super) static FLEET_KEYS: LazyLock<Vec<&str>> = LazyLock::new(|| {
    Key::all().filter(|key| key.schedules() || key.topic() == Topic::Sweep).map(Key::name).collect()
});
const LLAMA_FACTORY_KEYS: [&str; 5] =
    ["cutoff_len", "dataset_dir", "finetuning_type", "stage", "template"];
/// A config of TRL has at least one of these keys. People also add them to recipes.
const TRL_KEYS: [&str; 9] = [
    "bf16",
    "dataset_test_split",
    "dataset_train_split",
    "logging_steps",
    "lora_r",
    "lora_target_modules",
    "output_dir",
    "report_to",
    "use_bnb_nested_quant",
];
/// Keys with which TRL's scripts load a model and data.
const TRL_SCRIPT_KEYS: [&str; 7] = [
    "attn_implementation",
    "dataset_num_proc",
    "dataset_test_split",
    "dataset_train_split",
    "model_revision",
    "torch_dtype",
    "trust_remote_code",
];

/// Returns whether a key of a file is one of recipes. Unless it samples, keys such as `temperature` and
/// `max_prompt_length` keep the meaning that they have in other tools.
pub(super) fn is_recipe_key(config: &Map<String, Value>, key: &str) -> bool {
    let samples = || {
        config.contains_key("rewards")
            || config
                .get("task")
                .is_some_and(|task| task == "generate" || online_keys::is_online_task(task))
    };
    let is_borrowed = config.get(key).is_some_and(|value| has_borrowed_value(key, value));
    RecipeKeys::is_key(key) && !is_borrowed && (!online_keys::is_setting(key) || samples())
}

/// Returns whether a key asks for an adapter.
pub(super) fn is_adapter_key(key: &str) -> bool {
    let keys = [
        "init_adapter",
        "load_in_4bit",
        "load_in_8bit",
        "peft_type",
        "r",
        "target_modules",
        "use_dora",
        "use_peft",
        "use_rslora",
    ];
    key.starts_with("lora_") || keys.contains(&Key::spelled(key).map_or(key, |it| it.name()))
}

/// Returns whether a file chooses between an adapter and the whole model, also by what it sweeps.
pub(super) fn names_method(config: &Map<String, Value>) -> bool {
    let swept = config.get("sweep").and_then(|sweep| sweep["parameters"].as_object());
    let mut keys = config.iter().chain(swept.into_iter().flatten());
    config.contains_key("use_peft")
        || keys.any(|(key, value)| is_adapter_key(key) && !super::is_off(value))
}

/// Returns the tool by whose defaults a file is read, or an error if its method is ambiguous.
///
/// For a file with a common key of TRL, the first rule that applies decides:
///
/// 1. `datasets`, `dataset_mixer` or `dataset_mixture` instead of `dataset_name` is TRL's.
/// 2. A training key that TRL lacks makes a recipe.
/// 3. Two keys of TRL's scripts are TRL's, but an error with adapter keys and no `use_peft`.
/// 4. `use_peft` is TRL's without a fleet key, or with `lora_r` or `lora_target_modules` and another
///    key that recipes lack.
/// 5. `use_peft`, an adapter key, a fleet key other than `sweep`, or only the common keys of TRL make
///    a recipe.
/// 6. Anything else is ambiguous.
///
/// Where a config is `expected`, a file that passes rule 2 and has no fleet key is TRL's.
pub(super) fn tool_of(
    config: &Map<String, Value>,
    expected: Expected,
) -> Result<Tool, ImportError> {
    let count = |keys: &[&str]| keys.iter().filter(|key| config.contains_key(**key)).count();
    let has = |keys: &[&str]| count(keys) > 0;
    let keys = || config.keys().map(String::as_str);
    if config.values().any(|section| section.get("_component_").is_some()) {
        return Ok(Tool::Torchtune);
    }
    if !has(&["dataset_name"]) {
        if has(&["base_model"]) {
            return Ok(Tool::Axolotl);
        } else if has(&LLAMA_FACTORY_KEYS) {
            return Ok(Tool::LlamaFactory);
        } else if has(&TRL_KEYS) && has(&["datasets", "dataset_mixer", "dataset_mixture"]) {
            return Ok(Tool::Trl);
        }
    }
    let names_rewards = online_keys::REWARD_KEYS
        .iter()
        .any(|key| config.get(*key).is_some_and(|names| names.is_string() || names.is_array()));
    // A recipe with rewards has `task` and `rewards`.
    if (names_rewards || expected.task().is_some()) && !has(&["task", "rewards"]) {
        return Ok(Tool::Trl);
    }
    let is_own = |key| {
        // open-r1's configs of TRL have a system prompt too.
        let is_shared = Tool::Trl.rule(key).is_some() || key == "system_prompt";
        is_recipe_key(config, key) && !is_shared && !FLEET_KEYS.contains(&key)
    };
    if !has(&TRL_KEYS) || keys().any(is_own) {
        return Ok(Tool::Fleetune);
    }
    let foreign: Vec<&str> = keys().filter(|key| !is_recipe_key(config, key)).collect();
    let is_script = count(&TRL_SCRIPT_KEYS) > 1;
    let is_trl = if has(&["use_peft"]) {
        // Both readings have the same method.
        is_script
            || !has(&FLEET_KEYS)
            || (has(&["lora_r", "lora_target_modules"]) && foreign.len() > 1)
    } else if expected == Expected::Config && !has(&FLEET_KEYS) {
        true
    } else {
        let is_named = keys().any(|key| key != "sweep" && FLEET_KEYS.contains(&key));
        match (is_script, names_method(config)) {
            (true, false) => true,
            (false, true) => false,
            (false, false) if is_named || foreign.len() == count(&TRL_KEYS) => false,
            _ => return Err(ambiguous(&foreign)),
        }
    };
    Ok(if is_trl { Tool::Trl } else { Tool::Fleetune })
}

fn ambiguous(foreign: &[&str]) -> ImportError {
    let message = format!(
        "recipe: with `{}` this may be a config of TRL, which trains the whole model, or a recipe, \
         which trains a LoRA adapter",
        foreign.join("`, `")
    );
    ImportError::config(message)
        .hint("add `use_peft: false` for the whole model, or `peft_type: LORA` for an adapter")
}

#[cfg(test)]
mod tests {
    use fleetune_shared::recipe::read_values;

    use super::*;

    #[test]
    fn only_a_clear_config_of_trl_gets_its_defaults() {
        let (recipe, trl) = (Some(Tool::Fleetune), Some(Tool::Trl));
        for (keys, to_train, to_import) in [
            ("r: 8", recipe, recipe),
            ("name: a; save_strategy: steps", recipe, recipe),
            ("name: a; use_peft: true", recipe, recipe),
            ("output_dir: o; bf16: true; logging_steps: 1", recipe, trl),
            ("lora_r: 4; save_strategy: steps", recipe, trl),
            ("torch_dtype: auto; model_revision: main; system_prompt: a", trl, trl),
            ("system_prompt: a", recipe, trl),
            ("save_strategy: steps", None, trl),
            ("name: a; reward_funcs: [f]", trl, trl),
            ("task: grpo; reward_funcs: [f]", recipe, recipe),
            ("save_strategy: steps; peft_type: LORA", recipe, recipe),
            ("save_strategy: steps; use_peft: false", trl, trl),
            ("torch_dtype: auto; model_revision: main; sweep: {}", trl, trl),
            ("torch_dtype: auto; model_revision: main; lora_r: 4", None, trl),
        ] {
            let text = format!("model_name_or_path: m; dataset_name: d; report_to: none; {keys}");
            let config = read_values(&text.replace("; ", "\n")).unwrap();
            let tool = |expected| tool_of(config.as_object().unwrap(), expected).ok();
            assert_eq!(
                (tool(Expected::Any), tool(Expected::Config)),
                (to_train, to_import),
                "{keys}"
            );
        }
    }
}
