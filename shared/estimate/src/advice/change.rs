//! Changes to a recipe that save memory.

use fleetune_shared::Recipe;
use fleetune_shared::recipe::keys::Key;
use fleetune_shared::recipe::{CheckpointingChoice, OptimName, RecipeKeys};
use serde::{Deserialize, Serialize};

use crate::Sizer;

/// Change to a recipe that saves memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Change {
    /// Activation checkpointing: only each block's input is kept.
    GradientCheckpointing,
    /// Smaller micro-batches with more gradient accumulation. The optimizer steps stay the same.
    MicroBatch {
        /// Rows per micro-batch.
        rows: u64,
        /// Micro-batches per optimizer step.
        accumulation: u64,
    },
    /// Optimizer with smaller states.
    Optimizer(OptimName),
    /// Optimizer steps during the backward pass, without gradient clipping.
    OptimizerInBackward,
    /// Base model in 4 bits.
    FourBit,
    /// Maximum row length in tokens.
    Length(u64),
    /// [`Self::MicroBatch`] for a recipe that counts a generation in micro-batches.
    MicroBatchOfGeneration {
        /// Answers per micro-batch.
        rows: u64,
        /// Micro-batches per optimizer step.
        accumulation: u64,
        /// Micro-batches per generation.
        steps_per_generation: u64,
    },
    /// Answers that are decoded at a time.
    Sequences(u64),
    /// Maximum tokens of an answer.
    CompletionLength(CompletionKey, u64),
    /// Maximum tokens of a prompt, for a recipe without `max_length`.
    PromptLength(u64),
    /// Inputs of recomputed blocks in host memory.
    ActivationOffloading,
}

/// Key by which a recipe limits the length of answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CompletionKey {
    /// The key of all tasks.
    MaxCompletionLength,
    /// Its other name in online DPO.
    MaxNewTokens,
    /// Its other name in PPO.
    ResponseLength,
}

impl CompletionKey {
    pub(super) fn of(file: &RecipeKeys) -> Self {
        match (file.max_new_tokens, file.response_length) {
            (Some(_), _) => Self::MaxNewTokens,
            (_, Some(_)) => Self::ResponseLength,
            (None, None) => Self::MaxCompletionLength,
        }
    }
}

/// Returns the name that a recipe has for a unit variant.
fn word(variant: impl Serialize) -> String {
    serde_json::to_value(variant).unwrap_or_default().as_str().unwrap_or_default().to_owned()
}

impl Change {
    /// Returns the change as recipe keys.
    #[must_use]
    pub fn keys(self) -> String {
        match self {
            Self::GradientCheckpointing => "gradient_checkpointing: true".into(),
            Self::MicroBatch { rows, accumulation } => format!(
                "per_device_train_batch_size: {rows}, gradient_accumulation_steps: {accumulation}"
            ),
            Self::Optimizer(name) => format!("optim: {}", word(name)),
            Self::OptimizerInBackward => "optimizer_in_backward: true, max_grad_norm: 0".into(),
            Self::ActivationOffloading => "activation_offloading: true".into(),
            Self::FourBit => "load_in_4bit: true".into(),
            Self::Length(tokens) => format!("max_length: {tokens}"),
            Self::MicroBatchOfGeneration { rows, accumulation, steps_per_generation } => format!(
                "{}, steps_per_generation: {steps_per_generation}",
                Self::MicroBatch { rows, accumulation }.keys()
            ),
            Self::Sequences(answers) => format!("max_num_seqs: {answers}"),
            Self::CompletionLength(key, tokens) => format!("{}: {tokens}", word(key)),
            Self::PromptLength(tokens) => format!("max_prompt_length: {tokens}"),
        }
    }

    pub(super) fn apply_to(self, mut file: RecipeKeys) -> RecipeKeys {
        match self {
            Self::GradientCheckpointing => {
                file.gradient_checkpointing = Some(CheckpointingChoice::Switch(true));
            }
            Self::MicroBatch { rows, accumulation } => {
                file.per_device_train_batch_size = Some(rows);
                file.gradient_accumulation_steps = Some(accumulation);
            }
            Self::Optimizer(name) => {
                file.optim = Some(name);
                file.optim_args = None;
            }
            Self::OptimizerInBackward => {
                file.optimizer_in_backward = Some(true);
                file.max_grad_norm = Some(0.0);
            }
            Self::ActivationOffloading => file.activation_offloading = Some(true),
            Self::FourBit => {
                file.load_in_4bit = Some(true);
                file.load_in_8bit = None;
            }
            Self::Length(tokens) => file.max_length = Some(tokens),
            Self::MicroBatchOfGeneration { rows, accumulation, steps_per_generation } => {
                file = Self::MicroBatch { rows, accumulation }.apply_to(file);
                file.steps_per_generation = Some(steps_per_generation);
            }
            Self::Sequences(answers) => file.max_num_seqs = Some(answers),
            Self::CompletionLength(key, tokens) => match key {
                CompletionKey::MaxCompletionLength => file.max_completion_length = Some(tokens),
                CompletionKey::MaxNewTokens => file.max_new_tokens = Some(tokens),
                CompletionKey::ResponseLength => file.response_length = Some(tokens),
            },
            Self::PromptLength(tokens) => file.max_prompt_length = Some(tokens),
        }
        file
    }

    /// Returns [`Change::keys`] for the recipe `file`, with `null` for those of its keys that the change removes.
    #[must_use]
    pub fn advised_keys(self, file: &RecipeKeys) -> String {
        let after = self.apply_to(file.clone());
        let removed =
            Key::all().filter(|key| file.written(key).is_some() && after.written(key).is_none());
        removed.fold(self.keys(), |text, key| format!("{text}, {}: null", key.name()))
    }
}

/// Returns the prepared recipe with all changes applied, or `None` if the result is not valid.
#[must_use]
pub fn changed(sizer: &Sizer, recipe: &Recipe, changes: &[Change]) -> Option<Recipe> {
    prepared(sizer, applied(changes, recipe.keys()))
}

pub(super) fn applied(changes: &[Change], file: &RecipeKeys) -> RecipeKeys {
    changes.iter().fold(file.clone(), |file, change| change.apply_to(file))
}

pub(super) fn prepared(sizer: &Sizer, file: RecipeKeys) -> Option<Recipe> {
    let recipe = Recipe::try_from(file.without_sweep()).ok()?;
    sizer.prepare(recipe).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_names_the_keys_that_it_removes() {
        let keys = "model_name_or_path: m\ndataset_name: d\nload_in_8bit: true\n\
                    optim: adamw_anyprecision\noptim_args: momentum_dtype=bfloat16";
        let recipe = Recipe::read(keys).unwrap();
        for (change, expected) in [
            (Change::FourBit, "load_in_4bit: true, load_in_8bit: null"),
            (Change::Optimizer(OptimName::Adamw8bit), "optim: adamw_8bit, optim_args: null"),
            (Change::Length(64), "max_length: 64"),
        ] {
            assert_eq!(change.advised_keys(recipe.keys()), expected);
        }
    }
}
