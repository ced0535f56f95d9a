//! Recipes: training configurations written by users.
//!
//! ```text
//!   text (YAML or JSON) ──read──▶ keys as written ──validate──▶ Recipe
//!                       unknown keys                 values and
//!                       refused by name              combinations
//! ```
//!
//! [`RecipeFile`] has one field for each key of version 0.4.0. [`Recipe`] is validated, and has later
//! keys too. A recipe is sent as written, and the receiver validates it again. Key names and
//! defaults are those of transformers' `TrainingArguments`, TRL's `SFTConfig` and PEFT's
//! `LoraConfig`. Fields that differ on purpose say so.

pub(crate) mod asking;
mod compat;
mod declare;
mod enums;
mod error;
pub(crate) mod file;
mod generate;
pub(crate) mod idle_gpus;
pub(crate) mod int8_matmul;
pub mod keys;
mod kind;
pub(crate) mod known_metrics;
pub(crate) mod layer_offloading;
pub(crate) mod metric;
mod offloading;
mod policy_enums;
pub(crate) mod read;
mod received;
mod renamed;
pub(crate) mod sample_by;
pub(crate) mod secrets;
pub(crate) mod settings;
pub(crate) mod slots;
mod spelling;
pub(crate) mod split;
pub(crate) mod style_choice;
mod supported;
mod sweep;
pub(crate) mod sweep_keys;
pub(crate) mod validate;
mod verbatim;
pub mod wording;

pub use enums::{
    CheckpointingChoice, CheckpointingLevel, DataFormat, Dtype, EvalStrategy, FDivergence,
    FinetuningTask, FourBitType, LabelNames, LoraBias, OneOrMany, OneOrManyLayers, OptimName,
    OverLength, PackingStrategy, PeftType, RampType, Sampling, ScheduleArgs, ScheduleName,
    StoppingStrategy, SwitchOrWord, TargetModules, TruncationMode,
};
pub use error::{RecipeError, advice};
#[allow(clippy::disallowed_types, reason = "an export")]
pub use file::RecipeFile;
pub(crate) use file::{HasKeys, RecipeKeys};
pub use generate::response_schema;
pub use metric::{
    Ranking, TASK_METRICS, eval_metric_name, is_task_metric, reward_of_metric, task_metrics,
};
pub use policy_enums::{ImportanceSampling, Keep, KlEstimator, RewardAggregation};
pub use read::{nearest_key, read_recipe_values, read_values, read_values_with, schema, synonym};
pub use renamed::{RENAMED_KEY, rename_recipe_keys};
pub use secrets::remove_secrets;
pub use settings::reward;
pub use settings::{
    AdamW, Batching, BestModel, Checkpointing, Clip, Cpo, CpoLoss, DataNames, DataSettings, Dpo,
    DpoLoss, Duration, EarlyStopping, EvalTasks, Evaluation, FourBit, Freeze, HeldOut, Ia3, Kto,
    KtoLoss, Lora, LoraInit, Method, Mixing, MomentDtype, Objective, Optim, Packing, Quantization,
    Recipe, RewardModelling, Schedule, SupervisedFineTuning, Targets, Warmup,
};
pub use settings::{
    AdaptiveEntropy, Algorithm, Generation, Grpo, GrpoLoss, Online, OnlineDpo, Ppo, ReferenceSync,
    Reporting, RewardScaling, Rloo,
};
pub use settings::{LoopSettings, PromptStyle, Prompting, RowLayout};
pub use slots::InputSlot;
pub use spelling::stands_for_text;
pub use sweep::{
    SweepBudget, SweepDistribution, SweepFile, SweepGoal, SweepOptions, SweepRange, SweepSampler,
    SweepStrategy, SweepValues,
};
pub use validate::SurplusKey;
pub(crate) use validate::refuse;

// Names of release 7ebb097.
#[doc(hidden)]
pub use self::SweepStrategy as SweepMethod;
