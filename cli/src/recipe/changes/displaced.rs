//! Keys of a recipe that give way to a change, because they would override or contradict it.

use fleetune_shared::Recipe;
use fleetune_shared::recipe::{RecipeError, RecipeFile};
use serde_json::{Map, Value};

/// Keys, each with the others that decide the same thing and would win or be refused beside it.
const RIVALS: [(&str, &[&str]); 20] = [
    ("chat_template", &["chat_template_path"]),
    ("chat_template_path", &["chat_template"]),
    ("compute_dtype", &["dtype"]),
    ("eval_dataset", &["test_split_size"]),
    ("generation_batch_size", &["steps_per_generation"]),
    ("load_in_4bit", &["load_in_8bit"]),
    ("load_in_8bit", &["load_in_4bit"]),
    ("max_completion_length", &["max_new_tokens", "response_length"]),
    ("max_length", &["max_prompt_length"]),
    ("max_new_tokens", &["max_completion_length", "response_length"]),
    ("max_prompt_length", &["max_length"]),
    ("max_steps", &["total_episodes"]),
    ("num_train_epochs", &["max_steps", "total_episodes"]),
    ("response_length", &["max_completion_length", "max_new_tokens"]),
    ("shuffle_dataset", &["train_sampling_strategy"]),
    ("steps_per_generation", &["generation_batch_size"]),
    ("test_split_size", &["eval_dataset", "eval_dataset_split"]),
    ("total_episodes", &["max_steps", "num_train_epochs"]),
    ("train_sampling_strategy", &["shuffle_dataset"]),
    ("warmup_ratio", &["warmup_steps"]),
];

/// Keys that stay although a change contradicts them, because the run would be another one.
const KEPT: [&str; 2] = ["gradient_accumulation_steps", "init_adapter"];

/// Removes from `keys`, the changed form of `before`, what the changes displace. Returns those keys.
pub(super) fn remove(
    before: &RecipeFile,
    keys: &mut Map<String, Value>,
    is_changed: impl Fn(&str) -> bool,
) -> Vec<String> {
    let is_set = |key: &str| is_changed(key) && keys.get(key).is_some_and(|value| value != false);
    let rivals = RIVALS.iter().filter(|(key, _)| is_set(key)).flat_map(|(_, rivals)| *rivals);
    let mut rivals: Vec<&str> = rivals.copied().collect();
    if is_set("eval_steps") && keys.get("eval_strategy").is_some_and(|it| it != "steps") {
        rivals.push("eval_strategy");
    }
    rivals.retain(|key| !is_changed(key) && keys.shift_remove(*key).is_some());
    let mut removed: Vec<String> = rivals.into_iter().map(str::to_owned).collect();
    // A mistake that the recipe had before is reported as such.
    let mistake = surplus(before.clone());
    let gives_way = |key: &String| {
        !is_changed(key) && !KEPT.contains(&&key[..]) && Some(key) != mistake.as_ref()
    };
    loop {
        let file = RecipeFile::from_value(Value::Object(keys.clone())).ok();
        match file.and_then(surplus).filter(gives_way) {
            Some(key) if keys.shift_remove(&key).is_some() => removed.push(key),
            _ => return removed,
        }
    }
}

/// Returns the first key that validation expects to be absent.
fn surplus(file: RecipeFile) -> Option<String> {
    match Recipe::try_from(RecipeFile { sweep: None, ..file }) {
        Err(RecipeError::Value { key, expected, .. }) if expected.starts_with("absent") => {
            key.split('.').next().map(str::to_owned)
        }
        _ => None,
    }
}
