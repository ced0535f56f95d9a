//! Axolotl's `rl: grpo` and `rl: gdpo` with their section `trl`. Reference: Axolotl 0.21.

use serde_json::{Value, json};

use super::SEQUENCE_LEN;
use crate::{Translation, number, online};

/// Translates the task. The keys of `section` that are left appear in the table as `trl.KEY`.
pub(super) fn translate(
    t: &mut Translation<'_>,
    rl: &str,
    section: Option<Value>,
    beta: Option<Value>,
) {
    t.set("task", "grpo");
    match section {
        Some(Value::Object(keys)) => {
            t.left.extend(keys.into_iter().map(|(key, value)| (format!("trl.{key}"), value)));
        }
        Some(other) => t.refuse_because("trl", &other, "expected keys such as `reward_funcs`"),
        None => {}
    }
    t.left.extend(beta.map(|beta| ("trl.beta".to_owned(), beta)));
    t.move_if_any("trl.beta", "beta");
    online::rewards::translate(t, "trl.");
    online::sampling(t, "trl.");
    t.move_or("trl.max_completion_length", "max_completion_length", online::ANSWER_TOKENS);
    t.move_or("sequence_len", "max_prompt_length", SEQUENCE_LEN);
    online::warn_of_long_prompts(t);
    if t.left.get("trl.sync_ref_model") == Some(&json!(true)) {
        t.move_or("trl.ref_model_mixup_alpha", "ref_model_mixup_alpha", 0.9);
        t.move_or("trl.ref_model_sync_steps", "ref_model_sync_steps", 64);
    }
    if rl == "gdpo" {
        let key = "multi_objective_aggregation";
        t.move_or(&format!("trl.{key}"), key, "normalize_then_sum");
        if t.left.get("max_steps").is_none_or(Value::is_null) {
            t.warn("Axolotl counts the steps of `gdpo` as if each prompt had one answer; here an epoch has all prompts");
        }
    }
    // Prompts are sampled again only after this share of the run.
    if t.left.get("trl.reroll_start_fraction").and_then(number) == Some(1.0) {
        t.ignore(|key| key == "trl.reroll_start_fraction");
    }
    t.ignore(|key| ["vllm", "skip_prepare_dataset", "excess_length_strategy"].contains(&key));
}
