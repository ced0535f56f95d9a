//! Weights that a job offers: those of its result, or of its checkpoint.

use crate::view::{JobPhase, JobView};
use crate::{Artifact, JobId, Recipe, ResultScores, TrainSummary, Weights};

impl JobView {
    /// Returns the jobs whose results it has read.
    #[must_use]
    pub fn parents(&self) -> &[JobId] {
        self.lineage.as_ref().map_or(&[], |it| &it.parents)
    }

    /// Returns the training whose adapter a merge has read, among the views of its [parents](Self::parents).
    #[must_use]
    pub fn merged_training(parents: impl IntoIterator<Item = Self>) -> Option<Self> {
        // A merge may also read the model of another job, which is older than the adapter.
        parents.into_iter().filter(|it| !it.recipe_json.is_empty()).max_by_key(|it| it.id)
    }

    /// Returns the chosen weights, from the result if it has them, or else from the checkpoint.
    /// Without a choice, it returns the result, or else the latest weights.
    #[must_use]
    pub fn weights(&self, choice: Option<Weights>) -> Option<Artifact> {
        if choice.is_none() && self.artifact.is_some() {
            return self.artifact.clone();
        }
        let choice = choice.unwrap_or(Weights::Latest);
        let Ok(recipe) = Recipe::read(&self.recipe_json) else {
            return self.checkpoint.as_ref()?.weights(choice);
        };
        let saved = self.checkpoint.as_ref().and_then(|it| it.weights_of_run(choice, &recipe));
        let Some((result, summary)) = self.artifact.as_ref().zip(self.summary.as_ref()) else {
            return saved;
        };
        let restores_best = recipe.evaluation.best.load_at_end
            && self.weights_of_stop().is_none_or(|kept| kept == Weights::Best);
        of_ended_run(choice, (result, summary), restores_best, saved)
    }

    /// Returns the weights that a stop keeps or has kept; `None` without a stop.
    pub(crate) fn weights_of_stop(&self) -> Option<Weights> {
        self.stop.as_ref().map(|stop| stop.weights)
    }

    /// Does the same as [`JobView::result_scores`] for a caller that has read the training's recipe.
    #[must_use]
    pub fn result_scores_by(&self, recipe: &Recipe) -> Option<ResultScores> {
        let totals = self.summary.as_ref().filter(|_| self.phase == JobPhase::Succeeded)?;
        Some(ResultScores::of(totals, recipe.evaluation.best.load_at_end, self.weights_of_stop()))
    }
}

/// Returns the result or the weights `saved` in a checkpoint, whichever has the chosen step.
fn of_ended_run(
    choice: Weights,
    (result, summary): (&Artifact, &TrainSummary),
    restores_best: bool,
    saved: Option<Artifact>,
) -> Option<Artifact> {
    let best = summary.best.as_ref().map(|best| best.step);
    let step = match choice {
        Weights::Latest => summary.steps,
        Weights::Best => best?,
    };
    // A run that restores its best model reports the result with its last step.
    if best.filter(|_| restores_best).unwrap_or(result.step) == step {
        return Some(Artifact { step, ..result.clone() });
    }
    saved.filter(|saved| saved.step == step)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ArtifactKind, BestEvaluation};

    #[test]
    fn an_ended_run_gives_only_weights_of_the_chosen_step() {
        let best = Some(BestEvaluation { step: 4, metric: "eval_loss".into(), value: 1.0 });
        let summary = TrainSummary { steps: 9, best, ..TrainSummary::default() };
        // The kinds tell the result from the checkpoint.
        let (result, saved) = (ArtifactKind::Model, ArtifactKind::Adapter);
        let at = |kind, step| Artifact { kind, step, files: Vec::new() };
        let given = |choice, restores_best, step| {
            of_ended_run(choice, (&at(result, 9), &summary), restores_best, Some(at(saved, step)))
        };
        assert_eq!(given(Weights::Latest, false, 8), Some(at(result, 9)));
        assert_eq!(given(Weights::Latest, true, 8), None);
        assert_eq!(given(Weights::Best, true, 2), Some(at(result, 4)));
        assert_eq!(given(Weights::Best, false, 4), Some(at(saved, 4)));
        assert_eq!(given(Weights::Best, false, 2), None);
    }
}
