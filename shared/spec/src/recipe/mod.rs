//! Recipes: training configurations written by users.
//!
//! ```text
//!   text (YAML or JSON) ──read──▶ keys as written ──validate──▶ Recipe
//!                       unknown keys                 values and
//!                       refused by name              combinations
//! ```
//!
//! [`RecipeKeys`] has one field for each key, and [`Recipe`] is validated. A recipe is sent as
//! written, and the receiver validates it again. Key names and defaults are those of transformers'
//! `TrainingArguments`, TRL's `SFTConfig` and PEFT's `LoraConfig`. Fields that differ on purpose say
//! so.

pub mod asking;
pub mod defaults;
mod enums;
mod error;
pub(crate) mod file;
mod generate;
pub mod idle_gpus;
pub mod int8_matmul;
pub mod keys;
mod kind;
pub mod known_metrics;
pub mod layer_offloading;
pub mod metric;
mod offloading;
mod policy_enums;
pub mod read;
mod received;
mod renamed;
pub mod sample_by;
pub mod secrets;
pub mod settings;
pub(crate) mod slots;
mod spelling;
pub mod split;
pub mod stored;
pub(crate) mod style_choice;
mod supported;
mod sweep;
pub mod sweep_keys;
pub mod validate;
mod verbatim;
pub mod wording;

pub use enums::{
    CheckpointingChoice, CheckpointingLevel, DataFormat, Dtype, EvalStrategy, FDivergence,
    FinetuningTask, FourBitType, LabelNames, LoraBias, OneOrMany, OneOrManyLayers, OptimName,
    OverLength, PackingStrategy, PeftType, RampType, Sampling, ScheduleArgs, ScheduleName,
    StoppingStrategy, SwitchOrWord, TargetModules, TruncationMode,
};
pub use error::{RecipeError, advice};
pub use file::RecipeKeys;
pub use generate::response_schema;
pub use metric::{
    Ranking, TASK_METRICS, eval_metric_name, is_metric_of_labels, is_task_metric, reward_of_metric,
    task_metrics,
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
