//! Keys of TRL's `PPOConfig` with rules of their own. Reference: TRL 1.12, the last version with PPO.

use serde_json::{Value, json};

use crate::{Translation, normalize_number, number};

pub(super) fn translate(t: &mut Translation<'_>) {
    // The policy starts from this one; `model_name_or_path` only gives the tokenizer then.
    if let Some(policy) = t.take_text("sft_model_path") {
        t.set("model_name_or_path", t.path(&policy));
    }
    match t.take("value_model_path") {
        Some(model) if t.left.get("reward_model_path") != Some(&model) => {
            let why = "the value model is an adapter on the policy's base";
            t.refuse_because("value_model_path", &model, why);
        }
        model => t.ignored.extend(model.map(|_| "value_model_path".to_owned())),
    }
    t.warn("PPO's value model is an adapter here; it starts as a copy of the reward model only if that is one");
    match t.take("stop_token") {
        Some(token) if token == "eos" => t.ignored.push("stop_token".into()),
        Some(other) => t.refuse("stop_token", &other),
        None if t.left.get("stop_token_id").is_some_and(|id| !id.is_null()) => {}
        None => t.warn(
            "without `stop_token`, TRL's answers go on after their end token; here they end there",
        ),
    }
    // TRL's loop neither clips gradients nor reads `max_steps`.
    t.set("max_grad_norm", 0);
    let has_episodes = t.left.get("total_episodes").is_some_and(|count| !count.is_null());
    t.ignore(|key| {
        ["max_grad_norm", "max_steps"].contains(&key) || (has_episodes && key == "num_train_epochs")
    });
    // TRL counts generations, a recipe optimizer steps.
    let steps = steps_per_pass(t).saturating_mul(count(t, "num_ppo_epochs", 4).unwrap_or(1));
    for key in ["warmup_steps", "eval_steps", "save_steps"] {
        if let Some(generations) = t.left.get(key).and_then(number).filter(|count| *count >= 1.0) {
            t.left.insert(key.into(), json!(generations * steps as f64));
        }
    }
}

/// Returns the positive whole number of a key. `None` for another value, which the recipe refuses.
fn count(t: &Translation<'_>, key: &str, default: u64) -> Option<u64> {
    match t.left.get(key) {
        None | Some(Value::Null) => Some(default),
        Some(value) => normalize_number(value.clone()).as_u64().filter(|it| *it > 0),
    }
}

/// Translates the batches. Returns the optimizer steps of one pass over a generation.
///
/// TRL samples `per_device_train_batch_size` × `gradient_accumulation_steps` answers, cuts them into
/// mini-batches and those into micro-batches. It steps after `gradient_accumulation_steps`
/// micro-batches, wherever a mini-batch ends. A recipe samples `num_mini_batches` times as many.
fn steps_per_pass(t: &mut Translation<'_>) -> u64 {
    let (Some(rows), Some(accumulation), Some(parts)) = (
        count(t, "per_device_train_batch_size", 8),
        count(t, "gradient_accumulation_steps", 1),
        count(t, "num_mini_batches", 1),
    ) else {
        return 1;
    };
    let steps = parts / accumulation;
    if accumulation.is_multiple_of(parts) {
        t.ignore(|key| key == "num_mini_batches");
    } else if parts.is_multiple_of(accumulation) && rows.is_multiple_of(steps) {
        t.set("per_device_train_batch_size", rows / steps);
        t.set("num_mini_batches", steps);
        return steps;
    } else {
        t.take("num_mini_batches");
        t.refuse_because("num_mini_batches", &json!(parts), "TRL's steps would differ in size");
    }
    1
}
