//! The rule that a new sweep measures all its trials alike.

use fleetune_shared::conditions::{Aspect, Conditions, differences, differing_settings};
use fleetune_shared::recipe::keys::{Fact, Key};
use fleetune_shared::recipe::settings::scorer::HasScorers;
use fleetune_shared::recipe::{EvalStrategy, FinetuningTask, RecipeKeys, reward_of_metric};
use fleetune_shared::{Input, Recipe, SweepSpec};

use super::search::Search;
use super::{SweepError, recipe};
use crate::compare::comparable::TOKENIZER;
use crate::compare::trainings::{Kind, Training};
use crate::state::Values;

/// A trial's recipe and its files.
type Planned<'a> = (Recipe, &'a [Input]);

/// Checks a recipe, whose files are known only by their paths.
pub(super) fn check_recipe(file: &RecipeKeys, search: &Search) -> Result<(), SweepError> {
    check(file, search, |_| &[][..])
}

/// Checks a sweep by the contents of its files, such as its tokenizers.
pub(super) fn check_spec(spec: &SweepSpec, search: &Search) -> Result<(), SweepError> {
    check(&spec.recipe, search, |values| spec.inputs_of(values).map_or(&[][..], |it| &it.files))
}

fn check<'a>(
    file: &RecipeKeys,
    search: &Search,
    inputs_of: impl Fn(&Values) -> &'a [Input],
) -> Result<(), SweepError> {
    if !file.holds_out_rows() || file.eval_strategy == Some(EvalStrategy::No) {
        return Ok(());
    }
    let known = search.next_values(&[], search.trials_max);
    // An invalid trial has an error of its own, or is excluded.
    let planned = |values: &Values| Some((recipe(file, 0, values).ok()?, inputs_of(values)));
    let mut trials = Vec::from_iter(known.iter().filter_map(planned));
    for mut candidates in search.missing_extremes(&known) {
        trials.extend(candidates.find_map(|values| planned(&values)));
    }
    let Some((aspect, key)) = obstacle(file, &trials, &search.metric) else { return Ok(()) };
    let remedy = remedy(file, &trials, &search.metric, (&aspect, &key));
    Err(SweepError::Incomparable { key, metric: search.metric.clone(), remedy })
}

/// Returns a condition of a metric in which trials differ, with the swept key behind it.
fn obstacle(file: &RecipeKeys, trials: &[Planned<'_>], metric: &str) -> Option<(Aspect, String)> {
    let conditions =
        |(recipe, inputs): &Planned<'_>| Training::planned(recipe, inputs).conditions(metric);
    let all: Vec<Conditions> = trials.iter().map(conditions).collect();
    let all = Vec::from_iter(&all);
    let mut found = Vec::new();
    for difference in differences(&all) {
        let keys = match &difference.aspect {
            Aspect::Scorer => vec!["rewards".to_owned()],
            Aspect::Setting(name) if name == TOKENIZER => vec!["model_name_or_path".to_owned()],
            _ => differing_settings(&difference, &all),
        };
        found.extend(keys.into_iter().map(|key| (difference.aspect.clone(), key)));
    }
    // A swept key can change the defaults of others.
    found.into_iter().min_by_key(|(_, key)| !file.varies(key))
}

/// Says how the values of a key can be compared.
fn remedy(
    file: &RecipeKeys,
    trials: &[Planned<'_>],
    metric: &str,
    (aspect, key): (&Aspect, &str),
) -> String {
    let first = trials.first().map(|(recipe, _)| recipe);
    let rewards = first.into_iter().flat_map(|recipe| recipe.reward_scorers());
    let usual = ["eval_exact_match", "eval_rewards/accuracies", "eval_accuracy"].map(String::from);
    let mut others = (file.scorer_metrics().into_iter().chain(usual))
        .chain(rewards.map(|it| format!("eval_rewards/{}/mean", it.name)));
    let has_reward =
        |name: &str| trials.iter().all(|it| it.0.reward_scorers().iter().any(|it| it.name == name));
    let is_shared = |other: &String| {
        file.can_measure(other)
            && reward_of_metric(other).is_none_or(has_reward)
            && obstacle(file, trials, other).is_none()
    };
    let has_answers = file.task != Some(FinetuningTask::Reward)
        && Key::named(key).is_some_and(|key| !Kind::Tasks.depends_on(key));
    let is_sft =
        trials.iter().all(|it| it.0.keys().task.unwrap_or_default() == FinetuningTask::Sft);
    let of_loss = matches!(Kind::of(metric, first), Kind::Loss | Kind::Pairs);
    let in_sweep = match (others.find(is_shared), aspect) {
        (Some(other), _) => format!("set `sweep.metric: {other}`, which all trials share"),
        (None, Aspect::Rows) if Fact::Split.holds_for(key) => {
            "set an `eval_dataset` in place of `test_split_size`".into()
        }
        (None, Aspect::Setting(_)) if of_loss && has_answers && is_sft => {
            "set `predict_with_generate: true` and `sweep.metric: eval_exact_match`".into()
        }
        (None, Aspect::Setting(_)) if of_loss && has_answers => {
            "add a score of the answers to `scorers`, and rank by it".into()
        }
        (None, _) => "give it one value".into(),
    };
    format!(
        "{in_sweep}; or submit a job for each value, and test them with `fleetune eval --fleet`"
    )
}
