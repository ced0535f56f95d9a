//! Input of a comparison: a training job with its evaluations.

use std::collections::BTreeMap;

use fleetune_shared::view::{JobPhase, JobView};
use fleetune_shared::{Recipe, ResultScores, StepMetrics, Weights};

use super::comparable::EvaluationJob;

/// Training job with everything that was measured on it.
#[derive(Clone, Debug)]
pub struct WholeRun {
    /// The job, with its latest step.
    pub job: JobView,
    /// Its recipe.
    pub recipe: Recipe,
    /// Steps with an evaluation. Of two with the same number, the later one counts.
    pub evaluated_steps: Vec<StepMetrics>,
    /// Its evaluation jobs, oldest first.
    pub evaluations: Vec<EvaluationJob>,
}

impl WholeRun {
    /// Returns the number of completed steps.
    pub(super) fn steps(&self) -> Option<u64> {
        // The totals of a promoted trial and the steps of a lost attempt are outdated.
        let total = self.job.summary.as_ref().map(|summary| summary.steps);
        total.or(self.job.latest.as_ref().map(|latest| latest.step))
    }

    /// Returns the step of the weights that are the result, or the last checkpoint of a job that has
    /// ended without one, or else the last step.
    pub(super) fn result_step(&self) -> Option<u64> {
        if let (JobPhase::Cancelled | JobPhase::Failed, Some(saved)) =
            (self.job.phase, &self.job.checkpoint)
        {
            return Some(saved.step);
        }
        self.result_scores().map(|scores| scores.step).or(self.steps())
    }

    /// Returns the step of the weights that the trainer found best.
    pub(super) fn best_step(&self) -> Option<u64> {
        let reported = self.job.summary.as_ref().and_then(|totals| totals.best.as_ref());
        let saved = || Some(self.job.weights(Some(Weights::Best))?.step);
        reported.map(|best| best.step).or_else(saved)
    }

    fn result_scores(&self) -> Option<ResultScores> {
        self.job.result_scores_by(&self.recipe)
    }

    /// Returns the finite values of every `eval_*` metric, by name and step.
    #[must_use]
    pub fn held_out_curves(&self) -> BTreeMap<String, BTreeMap<u64, f64>> {
        let mut curves: BTreeMap<String, BTreeMap<u64, f64>> = BTreeMap::new();
        let last = self.steps().unwrap_or(u64::MAX);
        for step in self.evaluated_steps.iter().chain(&self.job.latest) {
            for (name, value) in &step.extra {
                if name.starts_with("eval_") && value.is_finite() && step.step <= last {
                    curves.entry(name.clone()).or_default().insert(step.step, *value);
                }
            }
        }
        // The totals are replicated, and remain if the file of steps is lost.
        let Some(summary) = &self.job.summary else { return curves };
        let is_evaluated_at_end =
            curves.is_empty() && !self.job.was_stopped() && !self.job.is_stopping();
        if let Some(loss) = summary.eval_loss_last.filter(|_| is_evaluated_at_end) {
            curves.entry("eval_loss".into()).or_default().insert(summary.steps, loss);
        }
        if let Some(best) = &summary.best {
            let name = fleetune_shared::recipe::eval_metric_name(&best.metric);
            curves.entry(name).or_default().insert(best.step, best.value);
        }
        if let Some(ResultScores { step, metrics, .. }) = self.result_scores() {
            for (name, value) in metrics.into_iter().filter(|(_, value)| value.is_finite()) {
                curves.entry(name).or_default().entry(step).or_insert(value);
            }
        }
        curves
    }
}
