//! Which end of a score is the better one. A file of answers does not say so, but a recipe can.

use std::ops::ControlFlow;

use fleetune_analysis::score::Score;
use fleetune_shared::main_score::MainScore;
use fleetune_shared::recipe::{Ranking, SweepGoal, eval_metric_name};
use fleetune_shared::registry::ScoreGoal;
use fleetune_shared::{JobId, Recipe, Work};

/// Directions of the scores of a model's answers. By default, each follows from its name.
#[derive(Clone, Debug, Default)]
pub struct Directions {
    /// Full name of `metric_for_best_model`, with `greater_is_better`.
    stated: Option<(String, bool)>,
}

impl Directions {
    /// Returns those of the answers that a training with `recipe` kept.
    #[must_use]
    pub fn of(recipe: &Recipe) -> Self {
        let best = &recipe.evaluation.best;
        Self { stated: Some((eval_metric_name(&best.metric), best.greater_is_better)) }
    }

    /// Returns those of the job `id`, or the earlier job that has them: the one that it evaluates
    /// or merges. The caller goes on there if the user may read that, and else takes the default.
    pub fn of_job(id: JobId, work: &Work) -> ControlFlow<Self, JobId> {
        let source = match work {
            Work::Train { recipe } => return ControlFlow::Break(Self::of(recipe)),
            Work::Eval(evaluation) => evaluation.result_of,
            Work::Merge(merge) => merge.adapter_of,
            Work::Serve(_) => None,
        };
        // A client can name any number, and only earlier ones make no circle.
        match source {
            Some(source) if source < id => ControlFlow::Continue(source),
            _ => ControlFlow::Break(Self::default()),
        }
    }

    /// Returns those of a training with this ranking.
    #[must_use]
    pub fn by(ranking: Ranking) -> Self {
        Self { stated: Some((ranking.metric, ranking.goal == SweepGoal::Maximize)) }
    }

    /// Returns the stated direction, unless it follows from the name of its score. A recipe that is silent
    /// about it so overrules no other.
    #[must_use]
    pub fn unusual_goal(&self) -> Option<ScoreGoal> {
        let (metric, is_higher_better) = self.stated.as_ref()?;
        let direction = if *is_higher_better { SweepGoal::Maximize } else { SweepGoal::Minimize };
        (direction != Ranking::by(metric).goal)
            .then(|| ScoreGoal { score: MainScore::of_training(metric), direction })
    }

    /// Returns whether higher values of `score` are better, as they always are for verdicts.
    #[must_use]
    pub fn is_higher_better(&self, score: &Score<'_>) -> bool {
        match &self.stated {
            Some((metric, is_higher_better))
                if !score.is_of_verdicts() && *metric == eval_metric_name(score.name()) =>
            {
                *is_higher_better
            }
            _ => Ranking::by(score.name()).goal == SweepGoal::Maximize,
        }
    }
}

#[cfg(test)]
mod tests {
    use fleetune_analysis::selection::RowOrder;
    use fleetune_analysis::{Answers, Filter};
    use fleetune_shared::{EvalSpec, MergeSpec};
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_direction_against_the_name_of_its_score_is_a_goal() {
        let by = |direction| Directions::by(Ranking { metric: "eval_wer".into(), goal: direction });
        let (score, direction) = (MainScore::of_training("wer"), SweepGoal::Minimize);
        assert_eq!(by(direction).unusual_goal(), Some(ScoreGoal { score, direction }));
        assert_eq!(by(SweepGoal::Maximize).unusual_goal(), None);
    }

    #[test]
    fn evaluations_and_merges_lead_to_an_earlier_job() {
        let result_of = Some(JobId(4));
        let evaluation = Work::Eval(EvalSpec { result_of, ..EvalSpec::default() });
        for work in [evaluation, Work::Merge(MergeSpec { adapter_of: result_of })] {
            assert_eq!(Directions::of_job(JobId(5), &work).continue_value(), result_of);
            assert!(Directions::of_job(JobId(4), &work).is_break());
        }
    }

    #[test]
    fn the_worst_rows_follow_the_direction_of_the_recipe() {
        let line = |value: f64| {
            format!(
                "{}\n",
                json!({"answer": "", "scores": {"chrf": value, "rougeL": value, "own_loss": value}})
            )
        };
        let file = [0.25, 0.75].map(line).concat();
        let answers = Answers::read(file.as_bytes(), None).unwrap();
        let worst = |directions: &Directions, name: &str| {
            let score = Score::named(&answers, name).unwrap();
            let is_higher_better = directions.is_higher_better(&score);
            let rows = score.select(&Filter::default(), RowOrder::Worst, is_higher_better, None);
            let page = rows.read(file.as_bytes(), None);
            page.unwrap().rows[0]["row"].clone()
        };
        let keys = "model_name_or_path: m\ndataset_name: d\ntest_split_size: 8\n\
                    scorers: [chrf, rougeL]\ngreater_is_better: false";
        let stated = Directions::of(&Recipe::read(keys).unwrap());
        assert_eq!(worst(&stated, "chrf"), 2);
        assert_eq!(worst(&stated, "rougeL"), 1);
        assert_eq!(worst(&Directions::default(), "chrf"), 1);
        assert_eq!(worst(&Directions::default(), "own_loss"), 2);
    }
}
