//! Training methods and objectives on the command line.

use clap::ValueEnum;
use fleetune_shared::recipe::{FinetuningTask, RecipeKeys};
use serde_json::{Value, json};

/// Values of `--task`.
pub(crate) const TASKS: [&str; 11] =
    ["sft", "dpo", "kto", "orpo", "cpo", "simpo", "reward", "grpo", "rloo", "online_dpo", "ppo"];

/// Training method that stands for several recipe keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Method {
    Lora,
    Dora,
    Ia3,
    Qlora,
    Full,
}

impl Method {
    /// Returns the recipe keys of this method and of `--task`.
    pub(crate) fn keys_with(self, task: Option<&str>) -> Value {
        let mut keys = self.keys();
        if let Some(task) = task {
            keys["task"] = task.into();
        }
        keys
    }

    fn keys(self) -> Value {
        match self {
            Self::Lora => json!({}),
            Self::Dora => json!({"use_dora": true}),
            Self::Ia3 => json!({"peft_type": "IA3"}),
            Self::Qlora => json!({"load_in_4bit": true, "bnb_4bit_use_double_quant": true}),
            Self::Full => json!({"use_peft": false}),
        }
    }

    /// Returns whether the method has a rank.
    pub(crate) fn is_low_rank(self) -> bool {
        !matches!(self, Self::Full | Self::Ia3)
    }
}

/// Adds what a task that generates answers needs, unless `file` has it: a reward that takes no memory and
/// differs between answers, and steps of whole groups.
pub(crate) fn complete_online(file: &mut RecipeKeys) {
    let task = file.task.unwrap_or_default();
    if task.is_online() {
        file.rewards.get_or_insert_with(|| vec![json!({"expression": "completion | length"})]);
    }
    let group = match task {
        FinetuningTask::Grpo => file.num_generations.unwrap_or(8),
        FinetuningTask::Rloo => file.num_generations.unwrap_or(2),
        _ => return,
    };
    let rows = file.per_device_train_batch_size.unwrap_or(group);
    let fills_groups = |steps: &u64| steps.saturating_mul(rows).is_multiple_of(group);
    // A recipe refuses larger groups.
    let fewest = || (1..=group.min(65_536)).find(fills_groups);
    file.gradient_accumulation_steps = file.gradient_accumulation_steps.or_else(fewest);
}
