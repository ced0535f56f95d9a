//! The score with which every table, chart and card of a result begins.

use fleetune_analysis::tool_use::is_tool_metric;
use fleetune_spec::recipe::metric::is_scorer_metric;
use fleetune_spec::recipe::settings::scorer::Scorer;
use serde::{Deserialize, Serialize};

use crate::recipe::{eval_metric_name, is_task_metric};

/// Candidates of an evaluation without scorers, in their order.
const USUAL: [&str; 4] = ["reward", "exact_match", "acc", "loss"];

/// Main score of a result, by its name without `eval_`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct MainScore(String);

impl MainScore {
    /// Number of earlier stages from which a score can be inherited. A card lists as many.
    pub const EARLIER_STAGES_MAX: usize = 32;

    /// Returns that of a training, given its `metric_for_best_model` or the default of that key.
    #[must_use]
    pub fn of_training(metric: &str) -> Self {
        Self(without_prefix(metric).into())
    }

    /// Returns that of an evaluation, which is one of the `measured` scores.
    ///
    /// It is that of the training, unless that is the loss or the evaluation has only other
    /// `scorers`. Then come the scorers in their order, `reward`, `exact_match`, `acc` and `loss`.
    #[must_use]
    pub fn of_evaluation(
        trained: Option<&Self>,
        scorers: &[Scorer],
        measured: &[&str],
    ) -> Option<Self> {
        let is_inherited = |main: &&Self| {
            !main.is("loss") && (scorers.is_empty() || scorers.iter().any(|it| main.is(&it.name)))
        };
        let mut names = Vec::from_iter(trained.filter(is_inherited).map(|it| it.0.as_str()));
        names.extend(scorers.iter().map(|it| it.name.as_str()));
        // The file with a job's scorers may have been removed.
        names.extend(measured.iter().copied().filter(|name| is_of_scorer(name)));
        names.extend(USUAL);
        names.into_iter().find(|name| measured.contains(name)).map(|name| Self(name.into()))
    }

    /// Returns whether a training with this `main` score decides how its weights are evaluated. If it
    /// does not, the nearest one that does decides, among those that the weights come from.
    ///
    /// A loss or a reward belongs to one training's objective, so it decides nothing.
    #[must_use]
    pub fn sets_scoring(main: Option<&Self>, has_scorers: bool) -> bool {
        let is_of_answers =
            |it: &Self| is_task_metric(&eval_metric_name(&it.0)) && !it.is("tasks_loss");
        has_scorers || main.is_some_and(is_of_answers)
    }

    /// Returns its name without `eval_`.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.0
    }

    /// Returns whether it is the score of this name, with or without `eval_`.
    #[must_use]
    pub fn is(&self, name: &str) -> bool {
        self.0 == without_prefix(name)
    }

    /// Returns the key by which a score is sorted: the main one, those of other scorers, the rest.
    #[must_use]
    pub fn place(main: Option<&Self>, name: &str) -> (bool, bool) {
        (main.is_none_or(|it| !it.is(name)), !is_of_scorer(name))
    }

    /// Returns named values in the order of [`Self::place`], and otherwise in their own. The metrics of tools
    /// are no scores, and are left out.
    #[must_use]
    pub fn sorted<N: AsRef<str>, V>(
        main: Option<&Self>,
        scores: impl IntoIterator<Item = (N, V)>,
    ) -> Vec<(N, V)> {
        let mut scores = Vec::from_iter(scores);
        scores.retain(|(name, _)| !is_tool_metric(name.as_ref()));
        scores.sort_by_key(|(name, _)| Self::place(main, name.as_ref()));
        scores
    }
}

fn without_prefix(name: &str) -> &str {
    name.strip_prefix("eval_").unwrap_or(name)
}

fn is_of_scorer(name: &str) -> bool {
    is_scorer_metric(&eval_metric_name(name))
}

#[cfg(test)]
mod tests {
    use fleetune_spec::recipe::validate::scorers::ScorerList;
    use serde_json::Value;

    use super::*;

    #[test]
    fn an_evaluation_leads_with_the_score_of_its_training_or_else_its_first_scorer() {
        for (trained, scorers, measured, expected) in [
            ("eval_loss", "rougeL chrf", "chrf exact_match loss rougeL", "rougeL"),
            ("eval_chrf", "rougeL chrf", "chrf exact_match loss rougeL", "chrf"),
            ("exact_match", "chrf", "chrf exact_match", "chrf"),
            ("macro_f1", "", "exact_match loss macro_f1", "macro_f1"),
            ("loss", "", "exact_match loss rougeL", "rougeL"),
            ("loss", "", "acc exact_match loss", "exact_match"),
            ("reward", "", "loss perplexity", "loss"),
            ("loss", "", "tools/turns exact_match", "exact_match"),
        ] {
            let entries = scorers.split_whitespace().map(Value::from).collect();
            let list = if scorers.is_empty() {
                ScorerList::default()
            } else {
                ScorerList::read(entries).unwrap()
            };
            let (main, names) =
                (MainScore::of_training(trained), Vec::from_iter(measured.split(' ')));
            let found = MainScore::of_evaluation(Some(&main), list.scorers(), &names);
            assert_eq!(found.unwrap().0, expected, "{trained}; {scorers}");
        }
    }

    #[test]
    fn scorers_and_scores_of_answers_set_the_scoring() {
        let sets = |name: &str, has_scorers: bool| {
            MainScore::sets_scoring(Some(&MainScore::of_training(name)), has_scorers)
        };
        for name in ["eval_macro_f1", "exact_match", "acc_norm"] {
            assert!(sets(name, false), "{name}");
        }
        for name in ["loss", "tasks_loss", "reward", "rewards/accuracies", "accuracy"] {
            assert!(!sets(name, false) && sets(name, true), "{name}");
        }
    }

    #[test]
    fn the_main_score_comes_before_other_scorers_and_those_before_the_rest() {
        let scores = [("eval_acc", 2), ("eval_chrf", 1), ("eval_loss", 3), ("eval_rougeL", 0)];
        let scores = scores.into_iter().chain([("eval_tools/turns", 4)]);
        let sorted = MainScore::sorted(Some(&MainScore::of_training("rougeL")), scores);
        assert_eq!(Vec::from_iter(sorted.iter().map(|it| it.1)), [0, 1, 2, 3]);
    }
}
