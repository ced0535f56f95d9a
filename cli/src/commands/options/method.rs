//! Training methods and objectives on the command line.

use clap::ValueEnum;
use fleetune_shared::recipe::{FinetuningTask, RecipeKeys};
use serde_json::{Value, json};

use crate::Failure;

/// Values of `--task`.
pub(crate) const TASKS: [&str; 11] =
    ["sft", "dpo", "kto", "orpo", "cpo", "simpo", "reward", "grpo", "rloo", "online_dpo", "ppo"];

/// Training method that stands for several recipe keys. The hidden values predate `--task`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Method {
    Lora,
    Dora,
    Ia3,
    Qlora,
    Full,
    #[value(hide = true)]
    Dpo,
    #[value(hide = true)]
    Kto,
    #[value(hide = true)]
    Orpo,
    #[value(hide = true)]
    Cpo,
    #[value(hide = true)]
    Simpo,
    #[value(hide = true)]
    Reward,
    #[value(hide = true)]
    Grpo,
    #[value(hide = true)]
    Rloo,
    #[value(name = "online_dpo", alias = "online-dpo", hide = true)]
    OnlineDpo,
    #[value(hide = true)]
    Ppo,
}

impl Method {
    /// Returns the recipe keys of this method and of `--task`. Refuses two different tasks.
    pub(crate) fn keys_with(self, task: Option<&str>) -> Result<Value, Failure> {
        let mut keys = self.keys();
        let Some(task) = task else { return Ok(keys) };
        if let Some(own) = keys["task"].as_str().filter(|own| *own != task) {
            return Err(Failure::usage(&format!(
                "--method {own} and --task {task} name two tasks"
            ))
            .hint("leave out --method, or choose one such as lora or qlora"));
        }
        keys["task"] = task.into();
        Ok(keys)
    }

    fn keys(self) -> Value {
        match self {
            Self::Lora => json!({}),
            Self::Dora => json!({"use_dora": true}),
            Self::Ia3 => json!({"peft_type": "IA3"}),
            Self::Qlora => json!({"load_in_4bit": true, "bnb_4bit_use_double_quant": true}),
            Self::Full => json!({"use_peft": false}),
            Self::Dpo => json!({"task": "dpo"}),
            Self::Kto => json!({"task": "kto"}),
            Self::Orpo => json!({"task": "orpo"}),
            Self::Cpo => json!({"task": "cpo"}),
            Self::Simpo => json!({"task": "simpo"}),
            Self::Reward => json!({"task": "reward"}),
            Self::Grpo => json!({"task": "grpo"}),
            Self::Rloo => json!({"task": "rloo"}),
            Self::OnlineDpo => json!({"task": "online_dpo"}),
            Self::Ppo => json!({"task": "ppo"}),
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
