//! Validated recipes.

use serde::{Serialize, Serializer};

mod custom_loop;
mod data;
pub mod encoder_score;
pub mod images;
mod method;
mod objective;
mod online;
mod prompting;
pub mod reward;
pub mod scorer;
pub mod text_score;
pub mod tools;
mod training;
pub mod user_code;

pub use custom_loop::LoopSettings;
pub use data::{DataNames, DataSettings, HeldOut, Mixing, Packing};
pub use method::{FourBit, Freeze, Ia3, Lora, LoraInit, Method, Quantization, Targets};
pub use objective::{
    Cpo, CpoLoss, Dpo, DpoLoss, Kto, KtoLoss, Objective, RewardModelling, SupervisedFineTuning,
};
pub use online::{
    AdaptiveEntropy, Algorithm, Generation, Grpo, GrpoLoss, Online, OnlineDpo, Ppo, ReferenceSync,
    Reporting, RewardScaling, Rloo,
};
pub use prompting::{PromptStyle, Prompting, RowLayout};
pub use training::{
    AdamW, Batching, BestModel, Checkpointing, Clip, Duration, EarlyStopping, EvalTasks,
    Evaluation, MomentDtype, Optim, Schedule, Warmup,
};

use self::scorer::{HasScorers, Scorer, ScorerRole};
use self::tools::{HasTools, ToolSettings};
use super::RecipeKeys;
use super::enums::CheckpointingLevel;
use crate::vision::Vision;
use crate::{NotifyUrl, Requirements};

/// Validated recipe. It can only be created from the keys of a file, so its values are always
/// consistent. [`Recipe::fit_model`] checks what depends on the model, such as module names and
/// lengths.
#[derive(Clone, Debug, PartialEq)]
pub struct Recipe {
    pub(super) keys: RecipeKeys,
    pub(super) loop_settings: Option<LoopSettings>,
    pub(super) scorers: Vec<Scorer>,
    pub(super) tools: Option<Box<ToolSettings>>,
    /// The key `vision` with the recipe's options, if it is valid.
    pub(super) vision: Option<Box<Vision>>,
    /// Blocks that a memory plan keeps in host memory. No key sets it.
    pub(super) streamed_blocks: usize,
    /// Display name.
    pub name: String,
    /// Priority; higher values run first.
    pub priority: i32,
    /// Receiver of a message when the job has ended.
    pub notify: Option<NotifyUrl>,
    /// GPU requirements other than memory.
    pub requirements: Requirements,
    /// Path of a model folder or GGUF file, as written.
    pub model: String,
    /// Path of a PEFT folder to start from, as written.
    pub init_adapter: Option<String>,
    /// Training and evaluation data.
    pub data: DataSettings,
    /// Training method.
    pub method: Method,
    /// Training objective.
    pub objective: Objective,
    /// Storage of the base model in memory.
    pub quantization: Quantization,
    /// Rows per micro-batch and micro-batches per step.
    pub batching: Batching,
    /// Length of the run.
    pub duration: Duration,
    /// Learning rate schedule.
    pub schedule: Schedule,
    /// Optimizer and its hyperparameters.
    pub optim: Optim,
    /// Maximum gradient norm, if any.
    pub clip: Clip,
    /// Activations that are recomputed in the backward pass.
    pub gradient_checkpointing: CheckpointingLevel,
    /// NEFTune noise on embeddings during training (α of arXiv 2310.05914), if any.
    pub neftune_noise_alpha: Option<f64>,
    /// Weight of the load-balancing loss; `None` for the model's. See [`Self::balancing_weight`].
    pub router_aux_loss_coef: Option<f64>,
    /// Random seed.
    pub seed: u64,
    /// Frequency and number of checkpoints.
    pub checkpointing: Checkpointing,
    /// Evaluation, model selection and early stopping.
    pub evaluation: Evaluation,
}

impl Recipe {
    /// Returns the recipe as written.
    pub fn keys(&self) -> &RecipeKeys {
        &self.keys
    }
}

impl HasScorers for Recipe {
    fn scorers_as(&self, role: ScorerRole) -> &[Scorer] {
        match role {
            ScorerRole::Reward => {
                self.objective.online().map_or(&[][..], |online| &online.rewards[..])
            }
            ScorerRole::Metric => &self.scorers,
        }
    }
}

impl HasTools for Recipe {
    fn tools(&self) -> Option<&ToolSettings> {
        self.tools.as_deref()
    }
}

impl Recipe {
    /// Returns the recipe as one line of JSON with keys in a fixed order.
    #[must_use]
    pub fn canonical_json(&self) -> String {
        serde_json::to_string(&self.keys).unwrap_or_default()
    }
}

impl Serialize for Recipe {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.keys.serialize(serializer)
    }
}

impl From<Recipe> for RecipeKeys {
    fn from(recipe: Recipe) -> Self {
        recipe.keys
    }
}
