//! Settings of the training loop: batches, length, learning rate, optimizer, checkpoints and
//! evaluation.

pub use fleetune_basics::AdamW;

use super::super::Recipe;
use super::super::enums::{EvalStrategy, OptimName, ScheduleArgs, ScheduleName};
use super::tools::HasTools;

/// Rows per micro-batch and micro-batches per optimizer step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Batching {
    /// Rows per micro-batch.
    pub micro_batch: usize,
    /// Micro-batches per optimizer step.
    pub accumulation: usize,
}

/// Length of a run.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Duration {
    /// Number of optimizer steps.
    Steps(u64),
    /// Number of passes over the data.
    Epochs(f64),
}

/// Learning rate schedule.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Schedule {
    /// Type of the schedule.
    pub name: ScheduleName,
    /// Peak learning rate.
    pub learning_rate: f64,
    /// Warm-up at the start.
    pub warmup: Warmup,
    /// Additional arguments of the schedule.
    pub args: ScheduleArgs,
}

/// Length of the learning rate's warm-up.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Warmup {
    /// Number of steps.
    Steps(u64),
    /// Fraction of all steps, rounded up.
    Ratio(f64),
}

/// Optimizer and its hyperparameters.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Optim {
    /// Type of the optimizer.
    pub name: OptimName,
    /// Data types of the first and second moments under [`OptimName::AdamwAnyprecision`].
    pub moments: [MomentDtype; 2],
    /// Hyperparameters of AdamW. Lion uses the betas, and all optimizers use the weight decay.
    pub adam: AdamW,
    /// Momentum of SGD.
    pub sgd_momentum: f64,
    /// Ratio of the learning rates of B and A (LoRA+, arXiv 2402.12354).
    pub loraplus_lr_ratio: Option<f64>,
    /// Learning rate of embeddings, if different.
    pub embedding_lr: Option<f64>,
    /// Whether each tensor is updated in the backward pass, as soon as its gradient exists.
    pub in_backward: bool,
}

impl Optim {
    /// Returns the bytes per parameter of both moments under [`OptimName::AdamwAnyprecision`].
    #[must_use]
    pub fn moment_bytes(&self) -> u64 {
        self.moments.map(MomentDtype::bytes).iter().sum()
    }

    /// Returns whether the optimizer's state is in the memory of the CPU when a GPU trains.
    #[must_use]
    pub fn is_paged(&self) -> bool {
        matches!(self.name, OptimName::PagedAdamw32bit | OptimName::PagedAdamw8bit)
    }
}

/// Data type of a moment under [`OptimName::AdamwAnyprecision`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MomentDtype {
    /// 32-bit float.
    #[default]
    Float32,
    /// bfloat16.
    Bfloat16,
}

impl MomentDtype {
    /// Returns the bytes per element.
    #[must_use]
    pub fn bytes(self) -> u64 {
        match self {
            Self::Float32 => 4,
            Self::Bfloat16 => 2,
        }
    }
}

/// Maximum L2 norm of all gradients; `None` disables clipping.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Clip(pub Option<f64>);

/// Frequency and number of checkpoints.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Checkpointing {
    /// Optimizer steps between two checkpoints; `None` disables them.
    pub save_steps: Option<u64>,
    /// Time after which a checkpoint is written between those of `save_steps`; `None` for never.
    pub save_after: Option<std::time::Duration>,
    /// Maximum number of checkpoints in the output folder.
    pub save_total_limit: usize,
}

/// Evaluation, model selection and early stopping.
#[derive(Clone, Debug, PartialEq)]
pub struct Evaluation {
    /// Frequency of evaluations.
    pub strategy: EvalStrategy,
    /// Optimizer steps between two evaluations under [`EvalStrategy::Steps`].
    pub steps: u64,
    /// Whether to evaluate before the first step too.
    pub on_start: bool,
    /// Rows per micro-batch.
    pub micro_batch: usize,
    /// Criterion for the best model.
    pub best: BestModel,
    /// Condition for early stopping, if any.
    pub early_stopping: Option<EarlyStopping>,
    /// Tasks that are measured beside the held-out rows, if any.
    pub tasks: Option<EvalTasks>,
}

/// Tasks that each evaluation measures.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EvalTasks {
    /// Path of their file, as written in the recipe; empty if there is [none](Self::file).
    pub path: String,
    /// Maximum number of tokens in a generated answer, unless [its row raises that](Recipe::limit_follows_answers).
    pub max_new_tokens: usize,
}

impl EvalTasks {
    /// Returns the path of their file, or `None` if the held-out rows are the tasks.
    #[must_use]
    pub fn file(&self) -> Option<&str> {
        Some(self.path.as_str()).filter(|path| !path.is_empty())
    }
}

impl Recipe {
    /// Returns the limit of the answers to its tasks, if a key sets that.
    #[must_use]
    pub fn named_answer_limit(&self) -> Option<usize> {
        let (keys, tasks) = (self.keys(), self.evaluation.tasks.as_ref()?);
        let is_of_rollouts =
            self.objective.online().is_some() && (keys.has_scorers() || self.tools().is_some());
        (keys.eval_max_new_tokens.is_some() || is_of_rollouts).then_some(tasks.max_new_tokens)
    }

    /// Returns whether a task whose expected answer exceeds [`EvalTasks::max_new_tokens`] gets a higher limit.
    #[must_use]
    pub fn limit_follows_answers(&self) -> bool {
        self.evaluation.tasks.is_some()
            && self.named_answer_limit().is_none()
            && self.keys().edition().default_since(2, true, false)
    }
}

/// Criterion for the best model.
#[derive(Clone, Debug, PartialEq)]
pub struct BestModel {
    /// Whether the result is the best checkpoint instead of the last step.
    pub load_at_end: bool,
    /// Name of a metric, such as `eval_loss`.
    pub metric: String,
    /// Whether a higher value is better.
    pub greater_is_better: bool,
}

/// Condition for early stopping.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct EarlyStopping {
    /// Number of evaluations without improvement after which the run stops.
    pub patience: u64,
    /// Minimum improvement that counts.
    pub threshold: f64,
}
