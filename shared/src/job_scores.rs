//! The scores of a result in the views of its job.

use fleetune_spec::job_kind::JobKind;
use fleetune_spec::recipe::metric::is_scorer_metric;

use crate::ResultScores;
use crate::recipe::{RecipeKeys, is_task_metric};
use crate::view::{JobPhase, JobSummary, JobView};

impl JobView {
    /// Returns the [scores in the totals](ResultScores::of) of a training job that has succeeded.
    #[must_use]
    pub fn result_scores(&self) -> Option<ResultScores> {
        let has_result = JobKind::named(&self.kind).trains() && self.phase == JobPhase::Succeeded;
        let totals = self.summary.as_ref().filter(|_| has_result)?;
        // The view of another user's job has no recipe.
        let loads_best = RecipeKeys::read(&self.recipe_json).is_ok_and(|it| it.loads_best_model());
        Some(ResultScores::of(totals, loads_best, self.weights_of_stop()))
    }
}

impl JobSummary {
    /// Replaces the held-out values of the last evaluation with those of the result.
    pub fn set_scores(&mut self, scores: &ResultScores) {
        self.eval_loss = scores.loss();
        let of_tasks = scores
            .metrics
            .iter()
            .filter(|(name, _)| is_task_metric(name) || is_scorer_metric(name));
        self.results.extend(of_tasks.map(|(name, value)| (name.clone(), *value)));
        self.eval_loss_best = self.eval_loss_best.into_iter().chain(scores.loss()).reduce(f64::min);
        if let Some(rewards) = &mut self.rewards {
            rewards.eval_reward = scores.reward();
        }
        // A run that restores its best model reports the result with its last step.
        if let Some(result) = &mut self.artifact
            && self.steps.is_some_and(|last| scores.step < last)
        {
            result.step = scores.step;
        }
    }
}
