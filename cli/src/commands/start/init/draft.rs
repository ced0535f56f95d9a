//! Recipe in the making: keys with comments, below the user's changes.

use fleetune_shared::Recipe;
use fleetune_shared::recipe::RecipeKeys;
use serde_json::{Map, Value};

use crate::Failure;
use crate::output::{sanitize_line, yaml_line};
use crate::recipe::{Changes, keys_of};

/// Keys in the order of the file; each list is a paragraph. All other keys follow.
const PARAGRAPHS: [&[&str]; 6] = [
    &["name", "task", "model_name_or_path", "init_adapter"],
    &[
        "dataset_name",
        "dataset_quoting",
        "sample_by",
        "image_folder",
        "dataset_columns",
        "dataset_text_field",
        "chat_template",
        "system_prompt",
        "prompt_template",
        "completion_template",
        "id2label",
        "do_image_splitting",
        "image_max_pixels",
        "max_soft_tokens",
        "max_length",
        "max_prompt_length",
        "shorten_prompts_to",
        "over_length",
        "packing",
        "packing_strategy",
    ],
    &[
        "tools",
        "environment_factory",
        "max_tool_calling_iterations",
        "rewards",
        "num_generations",
        "max_completion_length",
    ],
    &[
        "r",
        "lora_alpha",
        "dtype",
        "compute_dtype",
        "load_in_4bit",
        "bnb_4bit_use_double_quant",
        "activation_offloading",
        "layer_offloading",
    ],
    &[
        "rpo_alpha",
        "learning_rate",
        "lr_scheduler_type",
        "warmup_ratio",
        "num_train_epochs",
        "per_device_train_batch_size",
        "gradient_accumulation_steps",
        "use_idle_gpus",
    ],
    &[
        "test_split_size",
        "split_seed",
        "eval_dataset",
        "eval_dataset_split",
        "max_eval_samples",
        "stratify_by_column",
        "eval_tasks",
        "predict_with_generate",
        "scorers",
        "eval_max_new_tokens",
        "num_generations_eval",
        "eval_steps",
        "per_device_eval_batch_size",
        "metric_for_best_model",
        "load_best_model_at_end",
        "check_result",
    ],
];
/// Column at which the comments of short lines begin.
const COMMENT_COLUMN: usize = 34;

#[derive(Clone, Debug)]
pub(super) struct Draft {
    keys: Map<String, Value>,
    comments: Map<String, Value>,
    /// Values of `--set`, which have the last word.
    changes: Changes,
    /// The first scorer as a word of a command, if `init` has chosen the scorers.
    pub(super) proposed_scorer: Option<String>,
}

impl Draft {
    pub(super) fn new(changes: Changes) -> Self {
        Self { keys: Map::new(), comments: Map::new(), changes, proposed_scorer: None }
    }

    /// Proposes a value. The comment may be empty.
    pub(super) fn put(&mut self, key: &str, value: impl Into<Value>, comment: &str) {
        self.keys.insert(key.into(), value.into());
        self.comments.insert(key.into(), comment.into());
    }

    /// Withdraws a proposed value.
    pub(super) fn remove(&mut self, key: &str) {
        self.keys.shift_remove(key);
    }

    /// Returns whether the user has decided one of `keys`.
    pub(super) fn is_given(&self, keys: &[&str]) -> bool {
        keys.iter().any(|key| self.changes.touches(key))
    }

    pub(super) fn written(&self) -> Result<RecipeKeys, Failure> {
        let proposed = RecipeKeys::from_value(Value::Object(self.keys.clone()))?;
        Ok(self.changes.apply(&proposed)?.file)
    }

    pub(super) fn recipe(&self) -> Result<Recipe, Failure> {
        Ok(Recipe::try_from(self.written()?.without_sweep())?)
    }

    /// Returns the recipe as YAML below the comment `title`, without a newline at the end.
    pub(super) fn yaml(&self, title: &str) -> Result<String, Failure> {
        let mut keys = keys_of(&self.written()?);
        let sweep = keys.shift_remove("sweep");
        let line = |key: &str, value: &Value| {
            let text = yaml_line(key, value);
            let comment = self.comments.get(key).filter(|_| !self.changes.touches(key));
            match comment.and_then(Value::as_str).unwrap_or_default() {
                "" => text,
                comment => format!("{text:COMMENT_COLUMN$} # {}", sanitize_line(comment)),
            }
        };
        let title = title.lines().map(|line| format!("# {line}"));
        let mut paragraphs: Vec<Vec<String>> = vec![title.collect()];
        for names in PARAGRAPHS {
            let lines = names.iter().filter_map(|key| Some(line(key, &keys.shift_remove(*key)?)));
            paragraphs.push(lines.collect());
        }
        paragraphs.push(keys.iter().map(|(key, value)| line(key, value)).collect());
        paragraphs.extend(sweep.map(|sweep| block("sweep", &sweep, 2)));
        paragraphs.retain(|lines| !lines.is_empty());
        Ok(paragraphs.iter().map(|lines| lines.join("\n")).collect::<Vec<_>>().join("\n\n"))
    }
}

/// Returns the lines of a key whose maps have a line for each entry, down to `depth`.
fn block(key: &str, value: &Value, depth: usize) -> Vec<String> {
    let Some(map) = value.as_object().filter(|map| depth > 0 && !map.is_empty()) else {
        return vec![yaml_line(key, value)];
    };
    let inner = map.iter().flat_map(|(key, value)| block(key, value, depth - 1));
    std::iter::once(format!("{key}:")).chain(inner.map(|line| format!("  {line}"))).collect()
}
