//! The score by which the result of a training is chosen.

use serde::{Deserialize, Serialize};

use crate::recipe::eval_metric_name;
use crate::{ResultScores, StepMetrics, TrainSummary};

/// A run's `metric_for_best_model`, with its value for the weights that the run has kept. While
/// it runs, the value is that of its last evaluation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ChosenBy {
    /// Full name, such as `eval_exact_match`.
    pub metric: String,
    /// Finite value.
    pub value: f64,
}

impl ChosenBy {
    /// Returns it for a run with these totals. `scores` are those of its result; a paused or pruned
    /// trial has none.
    #[must_use]
    pub fn of(totals: &TrainSummary, scores: Option<&ResultScores>) -> Option<Self> {
        let metric = eval_metric_name(&totals.best.as_ref()?.metric);
        let value = scores.map_or(totals.eval_metric, |it| it.metrics.get(&metric).copied())?;
        Self::unless_listed(metric, value)
    }

    /// Returns it for a run in progress, from the last step that an evaluation followed.
    #[must_use]
    pub fn so_far(metric: &str, evaluated: &StepMetrics) -> Option<Self> {
        let metric = eval_metric_name(metric);
        let value = *evaluated.extra.get(&metric)?;
        Self::unless_listed(metric, value)
    }

    fn unless_listed(metric: String, value: f64) -> Option<Self> {
        let is_listed = matches!(metric.as_str(), "eval_loss" | "eval_reward");
        (value.is_finite() && !is_listed).then_some(Self { metric, value })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::BestEvaluation;

    #[test]
    fn a_result_is_chosen_by_the_value_of_its_own_weights() {
        let chosen = |metric: &str, loads_best: bool| {
            let best = Some(BestEvaluation { step: 4, metric: metric.into(), value: 0.75 });
            let totals =
                TrainSummary { steps: 9, best, eval_metric: Some(0.5), ..TrainSummary::default() };
            let scores = ResultScores::of(&totals, loads_best, None);
            ChosenBy::of(&totals, Some(&scores)).map(|it| (it.metric, it.value))
        };
        assert_eq!(chosen("rougeL", true), Some(("eval_rougeL".into(), 0.75)));
        assert_eq!(chosen("eval_rougeL", false), Some(("eval_rougeL".into(), 0.5)));
        assert_eq!(chosen("loss", true), None);
    }

    #[test]
    fn a_run_in_progress_has_the_value_of_its_last_evaluation() {
        let step = StepMetrics {
            step: 4,
            loss: 2.0,
            grad_norm: 1.0,
            learning_rate: 1e-4,
            supervised_tokens: 10,
            tokens_per_second: 100.0,
            epoch: 0.1,
            extra: [("eval_loss".into(), 1.5), ("eval_chrf".into(), 0.25)].into(),
        };
        let values = ["chrf", "loss", "bleu"].map(|it| Some(ChosenBy::so_far(it, &step)?.value));
        assert_eq!(values, [Some(0.25), None, None]);
    }
}
