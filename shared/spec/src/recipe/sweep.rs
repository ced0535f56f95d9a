//! The `sweep` section of a recipe.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Sweep over recipe keys. Keys are named as in common sweep tools.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SweepFile {
    /// Search strategy. Default `grid` if all parameters are lists. Otherwise `random` if the trials
    /// differ in their length or are averaged over seeds, else `asha`.
    ///
    /// If a trial diverges under `asha` or `hyperband`, the next best continues instead.
    #[serde(default, alias = "method", skip_serializing_if = "Option::is_none")]
    pub strategy: Option<SweepStrategy>,
    /// Choice of the values of new trials under `asha` and `hyperband`. Default `random`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sampler: Option<SweepSampler>,
    /// Whether random values are spread evenly over each range and list, instead of being drawn
    /// independently. Default false.
    ///
    /// A range gets one draw in each of `max_trials` equal parts, on the scale of its
    /// `distribution`, and a list uses every value before it repeats one. The first trials are
    /// spread too, so a budget leaves no half of a range untried. A key with `when` is spread over
    /// the trials that have it.
    ///
    /// Added and replaced trials fall between the earlier ones, and a draw that repeats a whole
    /// trial is replaced by an independent one. `tpe` draws from at most ten parts until ten trials
    /// have ended. A grid ignores the key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stratified: Option<bool>,
    /// Metric of the evaluations by which trials are ranked. Default `metric_for_best_model`, else
    /// `eval_reward` for tasks with `rewards`, else the first of `scorers`, else `eval_loss`.
    ///
    /// A metric that the task does not report is refused; [metrics](metrics.md) lists those of each
    /// task. Early stopping and `load_best_model_at_end` within a trial use this metric and its
    /// direction. A sweep with `rewards` always needs evaluations, because the training loss of
    /// these tasks says nothing about quality.
    ///
    /// Keys such as `beta`, `rpo_alpha`, `assistant_only_loss` and `max_length` change what
    /// `eval_loss` measures. `rewards`, `reward_weights` and `missing_eos_penalty` change what
    /// `eval_reward` measures. If such a key is a parameter of a sweep that ranks by that metric,
    /// `grid` and `random` warn, and the other strategies refuse it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metric: Option<String>,
    /// Whether small or large values of the metric are better. Default: as `greater_is_better`
    /// says, else `minimize` for losses and `eval_rewards/rejected`, and `maximize` for the others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub goal: Option<SweepGoal>,
    /// Number of trials. Default: all combinations of a grid, 8 for `pbt`, else 24.
    ///
    /// Excluded trials are replaced until twice this number have begun. If the first three trials
    /// are invalid and no other has a result, no more begin. With `sweep_grow`, it is the limit
    /// of growth.
    #[serde(default, alias = "trials", skip_serializing_if = "Option::is_none")]
    pub max_trials: Option<u64>,
    /// Maximum number of trials that run at the same time. Default: as many as the fleet takes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_concurrent: Option<u64>,
    /// Random seed of the search. Default 42.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seed: Option<u64>,
    /// Under `asha` and `hyperband`, one in this number of trials continues after each rung. Default 3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reduction_factor: Option<u64>,
    /// Under `asha` and `hyperband`, smallest fraction of the steps after which trials are
    /// compared. Under `pbt`, fraction of the steps between two comparisons. Default 0.1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min_resource: Option<f64>,
    /// Under `asha`, the fractions of the steps after which trials are compared, in place of
    /// those that follow from `min_resource`. They must rise, and lie below 1.
    ///
    /// For example, with five trials, `rungs: [0.333]` and `reduction_factor: 5`, only the best
    /// trial continues after a third of the steps.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rungs: Option<Vec<f64>>,
    /// Limits after which no new trial begins, such as `{gpu_hours: 12}` or `{steps: 10000}`.
    /// Trials that have begun are completed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub budget: Option<SweepBudget>,
    /// Values of each recipe key: a list, such as `r: [8, 16, 32]`, or a range, such as
    /// `learning_rate: {min: 1e-5, max: 1e-3, distribution: log_uniform}`. Required.
    ///
    /// A parameter that cannot change the weights, such as `num_train_epochs` beside `max_steps`,
    /// gets a warning, which `fleetune sweep show`, `fleetune sweep best` and the web UI repeat.
    /// With `rewards`, so do `temperature` and the completion length, because each trial samples
    /// its validation completions with its own values.
    pub parameters: BTreeMap<String, SweepValues>,
}

impl SweepFile {
    /// Iterates over the keys that are set although a `strategy` does not take them, each with the value that a
    /// message expects.
    pub fn surplus_keys(
        &self,
        strategy: SweepStrategy,
    ) -> impl Iterator<Item = (&'static str, &'static str)> {
        use SweepStrategy::{Asha, Hyperband, Pbt};
        let halves = "it to be left out unless `strategy` is asha or hyperband";
        let only_asha = "it to be left out unless `strategy` is asha";
        [
            ("reduction_factor", self.reduction_factor.is_some(), &[Asha, Hyperband][..], halves),
            ("min_resource", self.min_resource.is_some(), &[Asha, Hyperband, Pbt], halves),
            ("rungs", self.rungs.is_some(), &[Asha], only_asha),
        ]
        .into_iter()
        .filter(move |(_, is_set, takers, _)| *is_set && !takers.contains(&strategy))
        .map(|(key, .., expected)| (key, expected))
    }
}

/// Search strategy of a sweep.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum SweepStrategy {
    /// All combinations.
    Grid,
    /// Random values.
    Random,
    /// Asynchronous successive halving: most trials see a small part of the run, the best see all.
    /// Every trial trains for 1/9 of the steps by default, the best third continue to 1/3, and the
    /// best third of those finish.
    Asha,
    /// Successive halving from several shortest parts.
    Hyperband,
    /// Tree-structured Parzen estimator: values near those of the best trials. Every trial is
    /// trained to its end.
    #[serde(alias = "bayes")]
    Tpe,
    /// Population-based training: trials run side by side, and the worst continue from the best
    /// with changed values. By default eight trials run, and the worst two are replaced after each
    /// tenth of the run.
    Pbt,
}

/// Choice of the values of new trials.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum SweepSampler {
    /// Random values.
    #[default]
    Random,
    /// Tree-structured Parzen estimator.
    Tpe,
}

/// Direction in which the metric improves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum SweepGoal {
    /// Smaller values are better.
    #[default]
    Minimize,
    /// Larger values are better.
    Maximize,
}

/// Limits of a sweep. Trials that have begun are completed.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SweepBudget {
    /// Optimizer steps of all trials.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub steps: Option<u64>,
    /// Time for which trials had a GPU, in hours.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gpu_hours: Option<f64>,
}

/// Values of one recipe key.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum SweepValues {
    /// List of values.
    Choice(Vec<Value>),
    /// Range of numbers.
    Range(SweepRange),
    /// List of values under a condition.
    Options(SweepOptions),
}

impl SweepValues {
    /// Returns the values of a list; `None` for a range.
    #[must_use]
    pub fn choices(&self) -> Option<&[Value]> {
        match self {
            Self::Choice(values) | Self::Options(SweepOptions { values, .. }) => Some(values),
            Self::Range(_) => None,
        }
    }

    /// Returns the values that other keys must have for this one to be set.
    #[must_use]
    pub fn when(&self) -> Option<&BTreeMap<String, Value>> {
        match self {
            Self::Choice(_) => None,
            Self::Range(SweepRange { when, .. }) | Self::Options(SweepOptions { when, .. }) => {
                Some(when).filter(|when| !when.is_empty())
            }
        }
    }
}

/// List of values under a condition.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SweepOptions {
    /// List of values under a condition, as in `{values: [1, 2], when: {optim: sgd}}`.
    pub values: Vec<Value>,
    /// Values that other keys of the sweep must have for this one to be set, such as `{optim: sgd}`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub when: BTreeMap<String, Value>,
}

/// Range of numbers to sample from. Keys that take whole numbers get whole numbers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SweepRange {
    /// Lower bound of a range, included. A range needs `min` and `max`.
    pub min: f64,
    /// Upper bound of a range, included.
    pub max: f64,
    /// Distribution of the samples of a range. Default `uniform`. Keys that take whole numbers get
    /// whole numbers.
    #[serde(default)]
    pub distribution: SweepDistribution,
    /// Distance between allowed numbers, counted from `min`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<f64>,
    /// Values that other keys of the sweep must have for this one to be set, such as `{optim: sgd}`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub when: BTreeMap<String, Value>,
}

/// Distribution of samples in a range.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum SweepDistribution {
    /// Uniform.
    #[default]
    Uniform,
    /// Uniform in the logarithm, suitable for learning rates.
    LogUniform,
    /// Whole numbers.
    IntUniform,
    /// Whole numbers, uniform in the logarithm.
    LogIntUniform,
}

impl SweepDistribution {
    /// Whether samples are uniform in the logarithm.
    #[must_use]
    pub fn is_log(self) -> bool {
        matches!(self, Self::LogUniform | Self::LogIntUniform)
    }

    /// Whether samples are whole numbers.
    #[must_use]
    pub fn is_integer(self) -> bool {
        matches!(self, Self::IntUniform | Self::LogIntUniform)
    }
}
