//! Evaluation history of a run: the best evaluation, and the evaluations since the last
//! improvement.

use fleetune_shared::recipe::metric::selects_by_tasks;
use fleetune_shared::recipe::{BestModel, EarlyStopping, Evaluation};
use serde::{Deserialize, Serialize};

/// Best evaluation and early-stopping counter. Checkpoints store both, so that a resumed run stops
/// at the same step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct BestMetric {
    pub best: Option<BestEval>,
    /// Evaluations since the last improvement by more than the threshold.
    #[serde(rename = "without_better")]
    pub evaluations_without_improvement: u64,
    /// Loss of the last evaluation.
    pub eval_loss_last: Option<f64>,
    /// Value of `metric_for_best_model` in the last evaluation.
    #[serde(default)]
    pub metric_last: Option<f64>,
    /// Optimizer step of the last evaluation; `None` also in checkpoints of the releases.
    #[serde(default)]
    pub step_last: Option<u64>,
}

/// Result of one evaluation.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct BestEval {
    /// Optimizer step of the evaluation.
    pub step: u64,
    /// Value of `metric_for_best_model`.
    pub value: f64,
    /// Held-out loss, if the metric is one of `eval_tasks`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub eval_loss: Option<f64>,
}

impl BestMetric {
    /// Records the evaluation after `step` and returns whether it is the best so far.
    ///
    /// The early-stopping counter follows transformers' `EarlyStoppingCallback`: only an
    /// improvement by more than the threshold resets it, but any improvement becomes the best
    /// evaluation. Metrics of `eval_tasks` count rows and are often equal; the lower
    /// [`Self::eval_loss_last`] then decides.
    pub fn record(&mut self, settings: &Evaluation, step: u64, value: f64) -> bool {
        let BestModel { greater_is_better, .. } = settings.best;
        let gain = |best: BestEval| {
            if greater_is_better { value - best.value } else { best.value - value }
        };
        let gain = self.best.map_or(f64::INFINITY, gain);
        let threshold = settings.early_stopping.map_or(0.0, |stopping| stopping.threshold);
        self.evaluations_without_improvement = if gain > 0.0 && gain > threshold {
            0
        } else {
            self.evaluations_without_improvement + 1
        };
        self.step_last = Some(step);
        let eval_loss = self.eval_loss_last.filter(|_| selects_by_tasks(settings));
        let losses = eval_loss.zip(self.best.and_then(|best| best.eval_loss));
        let is_best = gain > 0.0 || gain == 0.0 && losses.is_some_and(|(new, best)| new < best);
        if is_best {
            self.best = Some(BestEval { step, value, eval_loss });
        }
        is_best
    }

    /// Returns whether the run stops early: `early_stopping_patience` evaluations without an
    /// improvement.
    #[must_use]
    pub fn should_stop_early(&self, settings: &Evaluation) -> bool {
        let over =
            |stopping: EarlyStopping| self.evaluations_without_improvement >= stopping.patience;
        settings.early_stopping.is_some_and(over)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(keys: &str) -> Evaluation {
        let text = format!("model_name_or_path: m\ndataset_name: d\ntest_split_size: 2\n{keys}");
        fleetune_shared::Recipe::read(&text).unwrap().evaluation
    }

    /// Returns the step at which the run stops early, and the best step up to then.
    fn heard(keys: &str, values: &[f64]) -> (Option<u64>, u64) {
        let settings = settings(keys);
        let mut best_metric = BestMetric::default();
        for (step, value) in (1..).zip(values) {
            best_metric.record(&settings, step, *value);
            if best_metric.should_stop_early(&settings) {
                return (Some(step), best_metric.best.unwrap().step);
            }
        }
        (None, best_metric.best.unwrap().step)
    }

    #[test]
    fn patience_ends_after_so_many_evaluations_without_a_better_one() {
        let falls_then_rises = [3.0, 2.0, 1.5, 1.6, 1.7, 1.8];
        assert_eq!(heard("early_stopping_patience: 2", &falls_then_rises), (Some(5), 3));
        assert_eq!(heard("early_stopping_patience: 4", &falls_then_rises), (None, 3));
        assert_eq!(heard("", &falls_then_rises), (None, 3));
        assert_eq!(
            heard("early_stopping_patience: 1", &[2.0, 2.0]),
            (Some(2), 1),
            "a draw is not better"
        );
    }

    #[test]
    fn improvement_below_the_threshold_does_not_reset_patience() {
        let keys = "early_stopping_patience: 2\nearly_stopping_threshold: 0.5";
        assert_eq!(heard(keys, &[3.0, 2.9, 2.8, 2.7]), (Some(3), 3));
    }

    #[test]
    fn held_out_loss_decides_between_equal_values_of_tasks() {
        let settings = settings("eval_tasks: t\nmetric_for_best_model: exact_match");
        let mut best_metric = BestMetric::default();
        let evaluations = [(0.0, 9.0), (0.0, 8.0), (0.0, 8.5), (0.5, 9.5), (0.0, 1.0)];
        let is_best = evaluations.map(|(value, loss)| {
            best_metric.eval_loss_last = Some(loss);
            best_metric.record(&settings, 1, value)
        });
        assert_eq!(is_best, [true, true, false, true, false]);
    }

    #[test]
    fn more_may_be_better() {
        let keys = "early_stopping_patience: 1\ngreater_is_better: true";
        assert_eq!(heard(keys, &[0.5, 0.6, 0.55]), (Some(3), 2));
    }
}
