//! Memory-saving changes to a run that keep its optimizer steps the same.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::recipe::{CheckpointingChoice, CheckpointingLevel, EvalStrategy, RecipeError};
use crate::{Device, Recipe};

/// Changes that an attempt makes to its recipe to save memory. Each optimizer step still uses the
/// same rows in the same order, but in other micro-batches and with more activation checkpointing.
/// The stored recipe does not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BatchChange {
    /// Rows per micro-batch.
    pub micro_batch: u64,
    /// Micro-batches per optimizer step.
    pub accumulation: u64,
    /// Activation checkpointing level.
    #[schemars(with = "serde_json::Value")]
    pub checkpointing: CheckpointingLevel,
    /// Answers that a rollout decodes at a time, only if this differs from the recipe.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_num_seqs: Option<u64>,
    /// Only `true`, if it switches `activation_offloading` on.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub activation_offloading: bool,
}

impl BatchChange {
    /// Returns the values of the recipe itself.
    #[must_use]
    pub fn none(recipe: &Recipe) -> Self {
        Self {
            micro_batch: recipe.batching.micro_batch as u64,
            accumulation: recipe.batching.accumulation as u64,
            checkpointing: recipe.gradient_checkpointing,
            max_num_seqs: None,
            activation_offloading: false,
        }
    }

    /// Halves the micro-batch, or takes the next smaller size that divides the rows of a step.
    /// Returns `None` if the micro-batch has only one row.
    #[must_use]
    pub fn halved(self) -> Option<Self> {
        let rows = self.micro_batch * self.accumulation;
        let micro_batch = (1..=self.micro_batch / 2).rev().find(|n| rows.is_multiple_of(*n))?;
        Some(Self { micro_batch, accumulation: rows / micro_batch, ..self })
    }

    /// Halves the answers that a rollout of `recipe` decodes at a time. Returns `None` if that is one, or if
    /// the task has no rollouts.
    #[must_use]
    pub fn with_half_the_sequences(self, recipe: &Recipe) -> Option<Self> {
        let now = self.max_num_seqs.unwrap_or(recipe.max_num_seqs()? as u64);
        (now > 1).then_some(Self { max_num_seqs: Some(now.div_ceil(2)), ..self })
    }

    /// Iterates over the changes that keep fewer activations of `recipe` on `device`, cheapest first:
    /// `selective`, `block`, and `block` with offloading.
    pub fn keeping_less(
        self,
        recipe: &Recipe,
        device: Device,
    ) -> impl Iterator<Item = Self> + use<> {
        use CheckpointingLevel::{Auto, Block, None, Selective};
        let levels: &[_] = match self.checkpointing {
            None => &[Selective, Block],
            Selective | Auto => &[Block],
            Block => &[],
        };
        let offloaded = Self { checkpointing: Block, activation_offloading: true, ..self };
        let is_left = !self.activation_offloading && recipe.may_offload(device);
        let recomputed = levels.iter().map(move |level| Self { checkpointing: *level, ..self });
        recomputed.chain(is_left.then_some(offloaded))
    }

    /// Returns `recipe` with this change applied.
    ///
    /// # Errors
    /// If the recipe does not allow the change, such as several micro-batches under
    /// `optimizer_in_backward`.
    pub fn of(self, recipe: &Recipe) -> Result<Recipe, RecipeError> {
        let mut file = recipe.keys().clone();
        if (self.micro_batch, self.accumulation)
            != (recipe.batching.micro_batch as u64, recipe.batching.accumulation as u64)
        {
            file.per_device_train_batch_size = Some(self.micro_batch);
            file.gradient_accumulation_steps = Some(self.accumulation);
            // A generation keeps its size, which this key counts in micro-batches.
            if let Some(online) = recipe.objective.online()
                && file.steps_per_generation.take().is_some()
            {
                file.generation_batch_size = Some(online.generation.batch as u64);
            }
            // The evaluation loss is a sum over rows, so smaller micro-batches do not change it.
            if recipe.evaluation.strategy != EvalStrategy::No {
                let rows = self.micro_batch.min(recipe.evaluation.micro_batch as u64);
                file.per_device_eval_batch_size = Some(rows);
            }
        }
        if self.checkpointing != recipe.gradient_checkpointing {
            file.gradient_checkpointing = Some(CheckpointingChoice::Level(self.checkpointing));
        }
        if self.activation_offloading {
            file.activation_offloading = Some(true);
        }
        file.max_num_seqs = self.max_num_seqs.or(file.max_num_seqs);
        file.try_into()
    }
}

impl fmt::Display for BatchChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let level = match self.checkpointing {
            CheckpointingLevel::None => "none",
            CheckpointingLevel::Selective => "selective",
            CheckpointingLevel::Block => "block",
            CheckpointingLevel::Auto => "auto",
        };
        let Self { micro_batch, accumulation, .. } = self;
        write!(
            f,
            "per_device_train_batch_size: {micro_batch}, gradient_accumulation_steps: {accumulation}, \
             gradient_checkpointing: {level}"
        )?;
        if self.activation_offloading {
            f.write_str(", activation_offloading: true")?;
        }
        self.max_num_seqs.map_or(Ok(()), |answers| write!(f, ", max_num_seqs: {answers}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(micro_batch: u64, accumulation: u64) -> BatchChange {
        let checkpointing = CheckpointingLevel::None;
        BatchChange {
            micro_batch,
            accumulation,
            checkpointing,
            max_num_seqs: None,
            activation_offloading: false,
        }
    }

    #[test]
    fn a_half_makes_the_same_step() {
        let halved =
            |rows, steps| change(rows, steps).halved().map(|c| (c.micro_batch, c.accumulation));
        assert_eq!(halved(8, 1), Some((4, 2)));
        assert_eq!(halved(6, 1), Some((3, 2)));
        assert_eq!(halved(3, 2), Some((1, 6)));
        assert_eq!(halved(7, 1), Some((1, 7)));
        assert_eq!(halved(1, 8), None);
    }

    #[test]
    fn only_changed_keys_are_written() {
        let recipe = |keys: &str| {
            Recipe::read(&format!("model_name_or_path: m\ndataset_name: d\n{keys}")).unwrap()
        };
        let asked = recipe("per_device_train_batch_size: 4\ngradient_checkpointing: none");
        assert_eq!(BatchChange::none(&asked).of(&asked).unwrap(), asked);
        let half = BatchChange::none(&asked).halved().unwrap().of(&asked).unwrap();
        assert_eq!((half.batching.micro_batch, half.batching.accumulation), (2, 2));
        assert_eq!(half.keys().per_device_eval_batch_size, None);
        let evaluated = recipe("per_device_train_batch_size: 4\ntest_split_size: 0.1");
        let half = BatchChange::none(&evaluated).halved().unwrap().of(&evaluated).unwrap();
        assert_eq!(half.evaluation.micro_batch, 2);
        let at_once = recipe(
            "use_peft: false\nper_device_train_batch_size: 4\noptimizer_in_backward: true\nmax_grad_norm: 0",
        );
        assert!(BatchChange::none(&at_once).halved().unwrap().of(&at_once).is_err());
    }
}
