//! Held-out scores of the weights that a run has kept. Every view of a result takes them from here.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::Serialize;

use crate::recipe::eval_metric_name;
use crate::{StepMetrics, TrainSummary, Weights};

const LOSS: &str = "eval_loss";
const REWARD: &str = "eval_reward";

/// Evaluation of the weights in a result. It is derived and never stored, so jobs of earlier
/// versions have it too.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
pub struct ResultScores {
    /// Optimizer step of the weights.
    pub step: u64,
    /// Values by name, such as `eval_loss`; empty if these weights were not evaluated.
    pub metrics: BTreeMap<String, f64>,
}

impl ResultScores {
    /// Returns the scores that the totals of a run have; [`Self::with_steps`] adds the others.
    /// `stop` names the weights that a stop has kept.
    #[must_use]
    pub fn of(totals: &TrainSummary, load_best_model_at_end: bool, stop: Option<Weights>) -> Self {
        let keeps_best = stop.map_or(load_best_model_at_end, |kept| kept == Weights::Best);
        let best = totals.best.as_ref();
        let step = best.filter(|_| keeps_best).map_or(totals.steps, |best| best.step);
        let mut values = Vec::new();
        // A stop stores the values of its weights, and a whole run those of its last step.
        if stop.is_some() || step == totals.steps {
            values.push((LOSS.to_owned(), totals.eval_loss_last));
            values.push((REWARD.to_owned(), totals.rewards.and_then(|it| it.eval_reward)));
        }
        if let Some(best) = best {
            let value = if best.step == step { Some(best.value) } else { totals.eval_metric };
            values.push((eval_metric_name(&best.metric), value));
        }
        let metrics = values.into_iter().filter_map(|(name, value)| Some((name, value?)));
        Self { step, metrics: metrics.collect() }
    }

    /// Adds the other metrics of the same evaluation. Of a repeated step, the last one counts.
    #[must_use]
    pub fn with_steps<'a>(mut self, steps: impl IntoIterator<Item = &'a StepMetrics>) -> Self {
        let kept = steps.into_iter().filter(|it| it.step == self.step).last();
        for (name, value) in kept.iter().flat_map(|it| &it.extra) {
            if name.starts_with("eval_") {
                self.metrics.entry(name.clone()).or_insert(*value);
            }
        }
        self
    }

    /// Returns the loss on held-out rows.
    #[must_use]
    pub fn loss(&self) -> Option<f64> {
        self.metrics.get(LOSS).copied()
    }

    /// Returns the mean reward on held-out prompts.
    #[must_use]
    pub fn reward(&self) -> Option<f64> {
        self.metrics.get(REWARD).copied()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{BestEvaluation, RewardProgress};

    /// Returns totals as the first release stores them, without `eval_metric`.
    fn totals(metric: &str, eval_loss_last: Option<f64>) -> TrainSummary {
        let best = Some(BestEvaluation { step: 4, metric: metric.into(), value: 0.75 });
        TrainSummary { steps: 9, best, eval_loss_last, ..TrainSummary::default() }
    }

    fn step((step, eval_loss): (u64, f64)) -> StepMetrics {
        let step = json!({"step": step, "loss": 1, "grad_norm": 1, "learning_rate": 1, "kl": 1,
            "supervised_tokens": 1, "tokens_per_second": 1, "epoch": 1, "eval_loss": eval_loss});
        serde_json::from_value(step).unwrap()
    }

    #[test]
    fn the_recipe_or_a_stop_chooses_the_weights() {
        let kept = |last, loads_best, stop| {
            let scores = ResultScores::of(&totals("loss", last), loads_best, stop);
            (scores.step, scores.loss())
        };
        assert_eq!(kept(Some(2.0), false, None), (9, Some(2.0)));
        assert_eq!(kept(Some(2.0), true, None), (4, Some(0.75)));
        assert_eq!(kept(Some(0.75), false, Some(Weights::Best)), (4, Some(0.75)));
        assert_eq!(kept(None, true, Some(Weights::Latest)), (9, None));
    }

    #[test]
    fn no_value_comes_from_another_step() {
        let rewards = Some(RewardProgress { eval_reward: Some(0.1), ..Default::default() });
        let totals = TrainSummary { rewards, ..totals("eval_acc", Some(2.0)) };
        assert_eq!(ResultScores::of(&totals, false, None).reward(), Some(0.1));
        let scores = ResultScores::of(&totals, true, None);
        assert_eq!(json!(scores.metrics), json!({"eval_acc": 0.75}));
        let scores = scores.with_steps(&[(4, 7.0), (4, 1.5), (9, 2.0)].map(step));
        assert_eq!(json!(scores.metrics), json!({"eval_acc": 0.75, "eval_loss": 1.5}));
    }
}
