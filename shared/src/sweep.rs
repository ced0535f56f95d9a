//! Submitted sweeps, and views of them.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use fleetune_spec::recipe::RecipeKeys;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::recipe::SweepGoal;
use crate::{Input, JobId, ModelSpec, RewardModelName};

/// Specification of a sweep, as submitted by a user.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SweepSpec {
    /// Name. The coordinator appends a number if it is taken.
    pub name: String,
    /// User for fair-share scheduling; empty if unknown.
    #[serde(default)]
    pub user: String,
    /// Recipe with its `sweep`.
    #[serde(with = "fleetune_spec::recipe::stored::keys")]
    pub recipe: RecipeKeys,
    /// Input files. A sweep over keys that name files has an entry for each combination of them.
    pub inputs: Vec<SweepInputs>,
    /// Device that decides the data type of trials without one. The coordinator sets it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dtype_for: Option<crate::Device>,
}

/// Input files of the trials with certain values.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SweepInputs {
    /// Values of the trials; empty for all trials.
    pub values: BTreeMap<String, Value>,
    /// Input files.
    pub files: Vec<Input>,
    /// Configuration of the base model.
    pub model: ModelSpec,
}

impl SweepSpec {
    /// Returns the input files for a trial with these values.
    #[must_use]
    pub fn inputs_of(&self, values: &BTreeMap<String, Value>) -> Option<&SweepInputs> {
        let fits = |inputs: &&SweepInputs| {
            inputs.values.iter().all(|(key, value)| values.get(key) == Some(value))
        };
        self.inputs.iter().find(fits)
    }

    /// Iterates over the reward models of the trials that get these inputs.
    pub fn reward_models<'a>(
        &'a self,
        inputs: &'a SweepInputs,
    ) -> impl Iterator<Item = RewardModelName<'a>> {
        let swept = inputs.values.get("rewards").and_then(Value::as_array);
        RewardModelName::all_in(swept.or(self.recipe.rewards.as_ref()).map_or(&[], Vec::as_slice))
    }
}

/// Phase of a sweep.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SweepPhase {
    /// Begins and continues trials.
    Running,
    /// Begins and continues no trials. Those that run are not stopped.
    Paused,
    /// All trials have ended.
    Ended,
    /// Cancelled by a user, with all its trials.
    Cancelled,
}

impl SweepPhase {
    /// Returns the name shown to users.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Paused => "paused",
            Self::Ended => "ended",
            Self::Cancelled => "cancelled",
        }
    }

    /// Whether nothing more will happen, unless the sweep is extended.
    #[must_use]
    pub fn is_final(self) -> bool {
        matches!(self, Self::Ended | Self::Cancelled)
    }
}

/// Change of a sweep by a user.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "change", rename_all = "snake_case")]
pub enum SweepChange {
    /// Begin and continue no trials.
    Pause,
    /// Continue after a pause.
    Resume,
    /// Cancel all trials.
    Cancel,
    /// Allow more trials, also after the sweep has ended.
    Extend {
        /// Number of additional trials.
        trials: u64,
    },
}

/// View of a trial.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TrialView {
    /// Its job; `null` if it was excluded before it began.
    pub job: Option<JobId>,
    /// Its values of the recipe keys, as texts.
    pub values: BTreeMap<String, String>,
    /// Results, one for each rung that it reached.
    pub results: Vec<RungResult>,
    /// Reason why the trial does not count, if it does not.
    pub excluded: Option<String>,
}

/// Result of a trial at a rung.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RungResult {
    /// Index of the rung.
    pub rung: u32,
    /// Optimizer step of the evaluation.
    pub step: u64,
    /// Value of the metric; `null` if the run diverged, which is worse than any value.
    pub value: Option<f64>,
    /// Validation loss that decides between equal values, only with a metric of `eval_tasks`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub eval_loss: Option<f64>,
}

impl RungResult {
    /// Orders results, best first: by value, then by held-out loss. A diverged run is last.
    #[must_use]
    pub fn compare(&self, other: &Self, goal: SweepGoal) -> Ordering {
        let (own, other) = (self.costs(goal), other.costs(goal));
        own.0.total_cmp(&other.0).then(own.1.total_cmp(&other.1))
    }

    /// Returns one number that approximates the order of [`Self::compare`]; smaller is better.
    #[must_use]
    pub fn cost(&self, goal: SweepGoal) -> f64 {
        let (value, loss) = self.costs(goal);
        value + 1e-9 * loss / (1.0 + loss.abs())
    }

    fn costs(&self, goal: SweepGoal) -> (f64, f64) {
        let sign = if goal == SweepGoal::Maximize { -1.0 } else { 1.0 };
        self.value.map_or((f64::INFINITY, 0.0), |it| (sign * it, self.eval_loss.unwrap_or(0.0)))
    }
}

/// Returns the last of a trial's `results` if it is complete: its run has ended, it counts, and it
/// has not diverged.
#[must_use]
pub fn complete_result(
    results: &[RungResult],
    has_ended: bool,
    is_excluded: bool,
) -> Option<RungResult> {
    let last = *results.last()?;
    (has_ended && !is_excluded && last.value.is_some()).then_some(last)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_sweep_is_ranked_by_its_scorer() {
        let text = "
            model_name_or_path: m
            dataset_name: d
            eval_dataset: e
            scorers: [chrf]
            sweep: {parameters: {r: [4, 8]}}";
        let spec = SweepSpec {
            name: "s".into(),
            user: String::new(),
            recipe: RecipeKeys::read(text).unwrap(),
            inputs: Vec::new(),
            dtype_for: None,
        };
        let stored: SweepSpec =
            serde_json::from_slice(&serde_json::to_vec(&spec).unwrap()).unwrap();
        assert_eq!(stored, spec);
        let recipe = &stored.recipe;
        assert!(recipe.swept("scorers").is_none());
        let ranking = recipe.ranking();
        assert_eq!((ranking.metric.as_str(), ranking.goal), ("eval_chrf", SweepGoal::Maximize));
    }

    #[test]
    fn held_out_loss_decides_only_between_equal_values() {
        let result = |(value, loss)| RungResult {
            rung: 0,
            step: 1,
            value: Some(value),
            eval_loss: Some(loss),
        };
        let cost = |pair| result(pair).cost(SweepGoal::Maximize);
        let is_better = |a: &RungResult, b: &RungResult| a.compare(b, SweepGoal::Maximize).is_lt();
        let best_first =
            [(1.0, 0.1), (1.0, 0.101), (0.500_001, 20.0), (0.5, 0.0), (0.0, 7.6), (0.0, 9.9)];
        assert!(best_first.map(cost).is_sorted_by(|a, b| a < b));
        assert!(best_first.map(result).is_sorted_by(is_better));
        let close = [(0.5 + 1e-12, 9.0), (0.5, 1.0), (0.5, 1.0 + 1e-12)];
        assert!(close.map(result).is_sorted_by(is_better));
    }
}
