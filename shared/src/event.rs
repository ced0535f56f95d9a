//! Events that a trainer reports.
//!
//! The engine passes them to its observer, a trainer process prints them as JSON lines on stdout,
//! and the agent forwards them to the coordinator.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{ByteSize, Estimate, FailureKind, MeasuredBatch, PeakSource, SampleAnswer};

/// Metrics of one optimizer step, as in `metrics.jsonl`.
///
/// `job metrics JOB… --format json` prints one list with a record for each step, and with
/// `--follow` one record a line. A record has `job`, the keys below, and the step's
/// [further metrics](metrics.md), such as `eval_loss` after an evaluation. `--format csv` has the
/// same columns, with empty cells for absent metrics. A `generate` job has a `loss`, `grad_norm`
/// and `learning_rate` of 0 in JSON and CSV; TensorBoard and Weights & Biases get no such curves.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct StepMetrics {
    /// Step number, starting at 1.
    pub step: u64,
    /// Loss over the whole step.
    pub loss: f64,
    /// L2 norm of all gradients before clipping.
    pub grad_norm: f64,
    /// Learning rate of this step.
    pub learning_rate: f64,
    /// Tokens with a label.
    pub supervised_tokens: u64,
    /// Processed tokens per second, with or without a label.
    pub tokens_per_second: f64,
    /// Completed epochs, including the fraction of the current one.
    pub epoch: f64,
    /// Further metrics under their names in transformers and TRL: `eval_loss` if an evaluation
    /// followed the step, `rewards/accuracies` and others for preference objectives.
    #[serde(flatten)]
    pub extra: BTreeMap<String, f64>,
}

/// Main metrics of `grpo`, `rloo`, `online_dpo` and `ppo`. They appear with the first step as
/// `rewards` of the job, and are also in `summary`, in `report.json` and in the list of `adapters`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RewardProgress {
    /// Mean reward of the last step.
    pub reward: f64,
    /// Mean reward of the first step.
    pub reward_first: f64,
    /// Last mean reward on validation prompts, or `null`. Outside `summary` and `report.json`, a
    /// job with a result has that of its weights in place of the last.
    pub eval_reward: Option<f64>,
    /// Highest mean reward on validation prompts, or `null`.
    pub eval_reward_best: Option<f64>,
    /// KL divergence from the reference model in the last step; `null` without a reference.
    pub kl: Option<f64>,
    /// Mean number of tokens in a completion of the last step.
    pub completion_length: Option<f64>,
}

impl RewardProgress {
    /// Returns the progress after some steps, oldest first; `None` if none has a reward.
    #[must_use]
    pub fn of<'a>(steps: impl IntoIterator<Item = &'a StepMetrics>) -> Option<Self> {
        steps.into_iter().fold(None, Self::after)
    }

    /// Returns the progress after one more step. Values that the step lacks are kept.
    #[must_use]
    pub fn after(before: Option<Self>, step: &StepMetrics) -> Option<Self> {
        let value = |name: &str| step.extra.get(name).copied().filter(|value| value.is_finite());
        let (reward, evaluated) = (value("reward"), value("eval_reward"));
        let first = |reward_first| Self { reward_first, ..Self::default() };
        let before = before.or_else(|| reward.map(first))?;
        Some(Self {
            reward: reward.unwrap_or(before.reward),
            reward_first: before.reward_first,
            eval_reward: evaluated.or(before.eval_reward),
            eval_reward_best: evaluated.into_iter().chain(before.eval_reward_best).reduce(f64::max),
            kl: value("kl").or(before.kl),
            completion_length: value("completions/mean_length").or(before.completion_length),
        })
    }
}

/// Best evaluation of a run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct BestEvaluation {
    /// Optimizer step after which it ran.
    pub step: u64,
    /// Name of the metric, such as `eval_loss`.
    pub metric: String,
    /// Value of the metric.
    pub value: f64,
}

/// Totals of a finished run, which are `summary` and the content of `report.json`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TrainSummary {
    /// Name of the device that computed, such as `NVIDIA GeForce RTX 3080` or `CPU`.
    pub device: String,
    /// Version of the Fleetune that trained. Other work and runs up to 0.8.0 lack it.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub fleetune_version: String,
    /// Completed optimizer steps.
    pub steps: u64,
    /// Mean loss of the first step.
    pub loss_first: f64,
    /// Mean loss of the last step.
    pub loss_last: f64,
    /// Number of trainable parameters.
    pub trainable_parameters: u64,
    /// Processed tokens.
    pub tokens: u64,
    /// Tokens with a label.
    pub supervised_tokens: u64,
    /// Rows used for training.
    pub rows: u64,
    /// Rows read from each file of `dataset_name`, and then of `eval_dataset`, if they were counted.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub file_rows: Vec<u64>,
    /// Rows dropped because they exceed `max_length`.
    pub rows_dropped: u64,
    /// Rows truncated to `max_length`.
    pub rows_truncated: u64,
    /// Duration of training in this process, in seconds.
    pub seconds: f64,
    /// Tokens per second over `seconds`.
    pub tokens_per_second: f64,
    /// Time from process start to the end of the first optimizer step, in seconds.
    pub seconds_to_first_step: f64,
    /// Part of `seconds` in which steps waited for data.
    pub seconds_waited_for_data: f64,
    /// [The estimate](#parts-of-an-estimate) that the run was sized by.
    pub estimate: Option<Estimate>,
    /// Measured peak of memory.
    #[schemars(with = "u64")]
    pub memory_bytes_peak: ByteSize,
    /// What measured that peak.
    #[schemars(with = "serde_json::Value")]
    pub peak_source: PeakSource,
    /// The `rows`, `tokens` and `estimate` of the largest micro-batch; `null` if the peak is not
    /// comparable with an estimate.
    #[serde(flatten, with = "crate::stored::measured_batch")]
    #[schemars(!flatten, with = "serde_json::Value")]
    pub measured_batch: Option<MeasuredBatch>,
    /// Loss of the last evaluation, if any. For a stopped job, and for a trial that is ranked by a
    /// metric of `eval_tasks`, it is that of the kept weights.
    pub eval_loss_last: Option<f64>,
    /// The `step`, `metric` and `value` of the best evaluation. With `load_best_model_at_end`, the
    /// result is the model of that step.
    #[schemars(with = "serde_json::Value")]
    pub best: Option<BestEvaluation>,
    /// Value of `metric_for_best_model` for the resulting model, if it was evaluated.
    pub eval_metric: Option<f64>,
    /// [The rewards](#rewards), only for a run that learns from them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rewards: Option<RewardProgress>,
    /// Scores by name, only if an evaluation has measured any.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub results: BTreeMap<String, f64>,
    /// Largest difference between a logit of base + adapter and of the merged model (merge jobs
    /// only).
    pub merge_logit_difference: Option<f64>,
}

/// Event reported by a trainer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum TrainerEvent {
    /// Message for the log.
    Log {
        /// Text of the message.
        message: String,
    },
    /// The model and data are loaded and training starts.
    Started {
        /// Steps already completed, from a checkpoint.
        step: u64,
        /// Total number of steps.
        steps_total: u64,
    },
    /// An optimizer step is complete.
    Step(StepMetrics),
    /// Some answers of a generation, sent before the first step that trains on them.
    Samples {
        /// Number of that step.
        step: u64,
        /// Answers with shortened texts.
        answers: Vec<SampleAnswer>,
    },
    /// Heartbeat, sent every few seconds. If `units` does not increase, the trainer hangs.
    Progress {
        /// Completed units of work: layers, rows or tensors.
        units: u64,
    },
    /// A complete checkpoint was written.
    Checkpoint {
        /// Optimizer step of the checkpoint.
        step: u64,
        /// Name of the folder inside the output folder.
        folder: String,
    },
    /// Peak memory use so far, sent before a run ends without a result.
    Peak {
        /// Peak in bytes.
        memory_bytes: ByteSize,
    },
    /// The run has reached the step at which it was ordered to pause.
    Paused {
        /// Name of the checkpoint's folder inside the output folder.
        folder: String,
        /// Totals so far.
        summary: TrainSummary,
    },
    /// The run is complete and its result is in the output folder.
    Finished {
        /// Totals of the run.
        summary: TrainSummary,
    },
    /// The run ended without a result.
    Failed {
        /// Cause of the failure.
        kind: FailureKind,
        /// Error message: what failed, the value found, the value expected and what to do.
        message: String,
    },
}
