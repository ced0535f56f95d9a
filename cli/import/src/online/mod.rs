//! Configs in which a model learns from its own answers: what TRL and Axolotl have in common.

mod ppo;
pub(super) mod rewards;
#[cfg(test)]
mod tests;
pub(super) mod trl;

use serde_json::Value;

use super::Translation;

/// TRL's default of `max_completion_length`.
pub(super) const ANSWER_TOKENS: u64 = 512;
/// Largest `num_completions_to_print` of a recipe.
const SAMPLES_MAX: f64 = 16.0;
/// Entries of `generation_kwargs` that mean the same as the keys of their names. `temperature` is
/// none, because TRL's loss does not see it there.
const SAMPLING_KEYS: [&str; 4] = ["top_p", "top_k", "min_p", "repetition_penalty"];

/// Translates those keys of sampling that have rules of their own. Each begins with `prefix`.
pub(super) fn sampling(t: &mut Translation<'_>, prefix: &str) {
    let key = |name: &str| format!("{prefix}{name}");
    match t.take(&key("generation_kwargs")) {
        Some(Value::Object(arguments)) => {
            for (name, value) in arguments {
                if SAMPLING_KEYS.contains(&name.as_str()) {
                    t.left.insert(key(&name), value);
                } else {
                    t.refuse(&key(&format!("generation_kwargs.{name}")), &value);
                }
            }
        }
        Some(other) => t.refuse_because(&key("generation_kwargs"), &other, "expected keys"),
        None => {}
    }
    t.move_if_any(&key("top_k"), "top_k");
    // vLLM's way to keep all tokens.
    if t.recipe.get("top_k").is_some_and(|count| count == -1) {
        t.set("top_k", 0);
    }
    let samples = "num_completions_to_print";
    t.move_if_any(&key(samples), samples);
    if t.recipe.get(samples).and_then(Value::as_f64).is_some_and(|count| count > SAMPLES_MAX) {
        t.set(samples, SAMPLES_MAX as u64);
    }
    // The other keys of vLLM place it, or correct for its difference from the trainer.
    t.ignore(|name| name.starts_with(&key("vllm_")) && !name.ends_with("_regex"));
}

/// Says that the recipe's `max_prompt_length` is a limit which the tool does not have.
pub(super) fn warn_of_long_prompts(t: &mut Translation<'_>) {
    let limit = t.recipe.get("max_prompt_length").cloned().unwrap_or_default();
    t.warn(format!(
        "{} does not limit prompts; here one of more than `max_prompt_length: {limit}` tokens is an error",
        t.tool.name()
    ));
}
