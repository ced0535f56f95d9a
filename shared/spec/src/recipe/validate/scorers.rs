//! Validation of `scorers`, whose entries are those of `rewards`.

use serde_json::Value;

use super::range::Rules;
use super::rewards::read_list;
use crate::recipe::metric::is_free_name;
use crate::recipe::reward::Builtin;
use crate::recipe::settings::scorer::{Scorer, ScorerKind, ScorerRole};
use crate::recipe::{RecipeError, RecipeKeys, eval_metric_name};

/// Name of the metric that the evaluator computes by itself.
const EXACT_MATCH: &str = "exact_match";

pub(super) fn scorers(rules: Rules, file: &RecipeKeys) -> Result<Vec<Scorer>, RecipeError> {
    read(rules, file.scorers.as_deref().unwrap_or_default())
}

fn read(rules: Rules, entries: &[Value]) -> Result<Vec<Scorer>, RecipeError> {
    let mut scorers = read_list(rules, ScorerRole::Metric, entries)?;
    let plain = Builtin::ExactMatch { column: "answer".into(), extract: None, ignore_case: false };
    let plain = ScorerKind::Builtin(plain);
    for (index, scorer) in scorers.iter_mut().enumerate() {
        let place = format!("scorers[{index}]");
        if scorer.name == EXACT_MATCH && scorer.kind == plain {
            scorer.kind = ScorerKind::Verdict;
        } else if !is_free_name(&scorer.name) {
            let expected = "a name that no other metric has, without `eval_`; give it a `name`";
            rules.refuse(&place, format!("named `{}`", scorer.name), expected)?;
        }
        if scorer.model().is_some() {
            let expected = "a classifier with its `label`, because the memory estimate of an \
                            evaluation does not count a reward model; `eval --recipe` takes one \
                            under `rewards`";
            rules.refuse(&place, "a `model`", expected)?;
        }
        if scorer.weight != 1.0 {
            let expected = "it to be left out, because each scorer is a metric of its own";
            rules.refuse(&format!("{place}.weight"), scorer.weight, expected)?;
        }
    }
    Ok(scorers)
}

impl RecipeKeys {
    /// Returns whether `scorers` has an entry.
    #[must_use]
    pub fn has_scorers(&self) -> bool {
        self.scorers.as_ref().is_some_and(|entries| !entries.is_empty())
    }

    /// Returns the metrics of `scorers` in their order. A list that has no meaning gives none, and
    /// the validation of the recipe says why.
    #[must_use]
    pub fn scorer_metrics(&self) -> Vec<String> {
        let scorers = scorers(Rules::Waived, self).unwrap_or_default();
        scorers.iter().map(|scorer| eval_metric_name(&scorer.name)).collect()
    }
}

/// Validated `scorers` outside a recipe, with the entries that they are sent as.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ScorerList {
    entries: Vec<Value>,
    scorers: Vec<Scorer>,
}

impl ScorerList {
    /// Reads entries as the key `scorers` takes them.
    ///
    /// # Errors
    /// [`RecipeError`] with the position of the first invalid entry.
    pub fn read(entries: Vec<Value>) -> Result<Self, RecipeError> {
        let keys = RecipeKeys::from_value(serde_json::json!({"scorers": entries}))?;
        let scorers = scorers(Rules::Enforced, &keys)?;
        Ok(Self { entries: keys.scorers.unwrap_or_default(), scorers })
    }

    /// Returns those of a recipe.
    #[must_use]
    pub fn of(recipe: &crate::Recipe) -> Self {
        let entries = recipe.keys.scorers.clone().unwrap_or_default();
        Self { entries, scorers: recipe.scorers.clone() }
    }

    /// Returns the entries as they were written.
    #[must_use]
    pub fn entries(&self) -> &[Value] {
        &self.entries
    }

    /// Returns the scorers in their order.
    #[must_use]
    pub fn scorers(&self) -> &[Scorer] {
        &self.scorers
    }

    /// Removes and returns the scorers for which `is_kept` is false.
    pub fn retain(&mut self, is_kept: impl Fn(&Scorer) -> bool) -> Vec<Scorer> {
        let Self { entries, scorers } = std::mem::take(self);
        let mut removed = Vec::new();
        for (entry, scorer) in entries.into_iter().zip(scorers) {
            if is_kept(&scorer) {
                self.entries.push(entry);
                self.scorers.push(scorer);
            } else {
                removed.push(scorer);
            }
        }
        removed
    }
}
#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::Recipe;
    use crate::recipe::InputSlot;
    use crate::recipe::metric::{is_scorer_metric, selects_by_tasks};
    use crate::recipe::settings::scorer::HasScorers;

    fn keys(more: &str) -> RecipeKeys {
        let base = "model_name_or_path: m\ndataset_name: d\ntest_split_size: 2";
        RecipeKeys::read(&format!("{base}\n{more}")).unwrap()
    }

    fn recipe(more: &str) -> Recipe {
        Recipe::try_from(keys(more)).unwrap()
    }

    #[test]
    fn the_first_scorer_selects_unless_the_task_has_rewards() {
        let scorers = "scorers: [{python: 'sql.py:runsWell'}, json]";
        for task in ["sft", "dpo", "orpo", "cpo", "simpo", "kto"] {
            let recipe = recipe(&format!("task: {task}\n{scorers}"));
            assert_eq!(recipe.evaluation.best.metric, "eval_runsWell", "{task}");
            assert!(
                recipe.evaluation.best.greater_is_better && selects_by_tasks(&recipe.evaluation)
            );
            assert!(recipe.input_slots().contains(&InputSlot::RewardFile("sql.py".into())));
            assert!(recipe.evaluation.tasks.unwrap().file().is_none());
        }
        let online = "task: grpo\nrewards: [json]\nmax_completion_length: 99";
        let online = recipe(&format!("{online}\n{scorers}"));
        assert_eq!((online.reward_scorers().len(), online.eval_scorers().len()), (1, 2));
        assert_eq!(online.evaluation.best.metric, "eval_reward");
        assert_eq!(online.evaluation.tasks.unwrap().max_new_tokens, 99);
    }

    #[test]
    fn a_sweep_is_ranked_by_a_scorer() {
        let scorers = "scorers: [json, {regex: a, name: rougeX}]";
        for (metric, expected) in
            [("", "eval_json"), ("metric: rougeX,", "eval_rougeX"), ("metric: Loss,", "eval_loss")]
        {
            let file = keys(&format!("{scorers}\nsweep: {{{metric} parameters: {{r: [1]}}}}"));
            assert_eq!(file.ranking().metric, expected);
            let best = Recipe::try_from(file.for_trials()).unwrap().evaluation.best;
            assert_eq!(eval_metric_name(&best.metric), expected);
        }
    }

    #[test]
    fn a_metric_keeps_the_capitals_of_its_kind() {
        for (more, expected) in [
            ("scorers: [rougel]", "eval_rougeL"),
            ("scorers: [bleu, rouge_lsum]\nmetric_for_best_model: rougeLsum", "eval_rougeLsum"),
            (
                "task: grpo\nrewards: [rougeL]\nmetric_for_best_model: rewards/rougeL/mean",
                "eval_rewards/rougeL/mean",
            ),
        ] {
            let file = keys(&format!("{more}\nsweep: {{parameters: {{r: [1]}}}}"));
            assert_eq!(file.ranking().metric, expected);
            let best = Recipe::try_from(file.for_trials()).unwrap().evaluation.best;
            assert!(eval_metric_name(&best.metric) == expected && best.greater_is_better, "{more}");
        }
    }

    #[test]
    fn refusals_name_the_remedy() {
        for (more, part) in [
            ("scorers: [{json: , name: Loss}]", "`scorers[0]` is named `Loss`"),
            ("scorers: [json, {json: , name: rows}]", "`scorers[1]` is named `rows`"),
            ("scorers: [{json: , name: eval_x}]", "without `eval_`"),
            ("scorers: [{exact_match: {ignore_case: true}}]", "give it a `name`"),
            ("scorers: [{model: m}]", "does not count a reward model"),
            ("scorers: [{json: , weight: 2}]", "`scorers[0].weight` is 2"),
            ("scorers: [regex]", "`scorers[0].regex.pattern` is missing"),
            ("scorers: [json]\nmetric_for_best_model: jsn", "`eval_json`"),
            ("scorers: [json]\npredict_with_generate: false", "with `scorers`"),
            ("scorers: [json]\ntask: reward", "`scorers` is set"),
            ("rewards: [json]", "list them under `scorers`"),
        ] {
            let error = Recipe::try_from(keys(more)).unwrap_err().to_string();
            assert!(error.contains(part), "{more}: {error}");
        }
        let unsplit = RecipeKeys { test_split_size: None, ..keys("scorers: [json]") };
        let error = Recipe::try_from(unsplit).unwrap_err().to_string();
        assert!(error.contains("`scorers` is set") && error.contains("`test_split_size: 0.1`"));
    }

    #[test]
    fn a_plain_exact_match_is_that_of_the_evaluator() {
        let entries = vec![json!("EXACT_MATCH"), json!({"exact_match": "sql"})];
        let mut list = ScorerList::read(entries).unwrap();
        assert_eq!(list.retain(|it| it.kind == ScorerKind::Verdict)[0].name, "exact_match_2");
        assert_eq!(list.entries(), [json!("exact_match")]);
        assert!(is_scorer_metric("eval_exact_match_2") && is_scorer_metric("eval_accuracy"));
        assert!(!["eval_kl", "eval_rewards/a/mean", "json"].into_iter().any(is_scorer_metric));
    }

    #[test]
    fn a_url_is_a_secret_and_may_change_when_a_run_resumes() {
        let secret = keys("scorers: [{http: 'http://me:pw@judge.example/'}]");
        let hidden = secret.clone().without_secrets();
        assert!(!json!(hidden).to_string().contains("pw@"));
        assert_eq!(secret.check_resumes(&hidden, None), Ok(()));
        let other = keys("scorers: [{json: , name: http}]");
        assert_eq!(other.check_resumes(&hidden, None).unwrap_err().key, "scorers");
    }

    #[test]
    fn an_encoder_may_move_but_keeps_its_label_when_a_run_resumes() {
        let [first, moved, other] = ["a, label: x", "b, label: x", "a, label: z"]
            .map(|entry| keys(&format!("scorers: [{{model: {entry}}}]")));
        assert_eq!(moved.check_resumes(&first, None), Ok(()));
        assert_eq!(other.check_resumes(&first, None).unwrap_err().key, "scorers");
    }
}
