//! Checks of a new sweep, by the client and again by the coordinator. Stored sweeps need only pass
//! [`Search::of_recipe`].

use fleetune_shared::Recipe;
use fleetune_shared::recipe::keys::{Fact, Key};
use fleetune_shared::recipe::{
    EvalStrategy, Ranking, RecipeError, RecipeKeys, SweepFile, SweepStrategy, SweepValues,
};
use serde_json::Value;

use super::alike::check_recipe;
use super::effect::{idle_keys, idle_warning};
use super::length::check_lengths;
use super::pruning::check_pruning;
use super::search::Search;
use super::{SweepError, overlay};
use crate::state::Values;

/// Checks the metric, the limits and every listed value of a sweep.
///
/// # Errors
/// [`SweepError`] with the first invalid key.
pub fn check(file: &RecipeKeys) -> Result<(), SweepError> {
    let sweep = file.sweep.as_ref().ok_or(SweepError::Missing)?;
    let search = Search::of_keys(file)?;
    check_received(file.clone())?;
    check_ranking(file, sweep, &search)?;
    check_pruning(file, &search)?;
    let budget = sweep.budget;
    if budget.is_some_and(|it| it.steps == Some(0) || it.gpu_hours.is_some_and(|h| h <= 0.0)) {
        return Err(SweepError::setting("budget", "allows no trial".into(), "limits above 0"));
    }
    check_values(file, sweep, &search)?;
    check_conditions(sweep)?;
    check_lengths(file, &search)?;
    check_recipe(file, &search)
}

fn check_received(file: RecipeKeys) -> Result<(), RecipeError> {
    file.into_stored().check_received()
}

fn check_ranking(file: &RecipeKeys, sweep: &SweepFile, search: &Search) -> Result<(), SweepError> {
    if let Some(key) = first_swept(file, Fact::Ranks) {
        let (found, expected) = ("changes how trials are ranked".into(), "it outside `parameters`");
        return Err(SweepError::Values { key: key.into(), found, expected });
    }
    let found = file.requested_ranking().metric;
    if !file.can_measure(&found) {
        let mut measured = file.eval_metrics();
        if file.has_scorers() {
            let mut names = file.scorer_metrics();
            names.extend(measured.into_iter().map(String::from));
            let expected = format!("`{}`, which the trials measure", names.join("` or `"));
            let (key, found) = (metric_key(sweep).into(), format!("{found:?}"));
            return Err(RecipeError::Value { key, found, expected }.into());
        }
        measured.extend(file.has_rewards().then_some("eval_rewards/NAME/mean"));
        return Err(SweepError::Metric { key: metric_key(sweep), found, measured });
    }
    let compares = !matches!(search.strategy, SweepStrategy::Grid | SweepStrategy::Random);
    if file.has_rewards() && file.eval_strategy == Some(EvalStrategy::No) {
        return Err(SweepError::NoHeldOutReward("remove `eval_strategy: no`"));
    }
    if file.has_rewards() && !file.holds_out_rows() {
        return Err(SweepError::NoHeldOutReward("set `eval_dataset` or `test_split_size`"));
    }
    let key = match (compares, &sweep.metric) {
        (true, _) => "strategy",
        (false, Some(_)) => "metric",
        (false, None) => return Ok(()),
    };
    if file.eval_strategy == Some(EvalStrategy::No) {
        let found = "needs evaluations, and `eval_strategy` is no".into();
        return Err(SweepError::setting(key, found, "`eval_strategy: epoch`"));
    }
    if !file.holds_out_rows() {
        let expected = "`eval_dataset` or `test_split_size`";
        return Err(SweepError::setting(key, "needs validation rows".into(), expected));
    }
    Ok(())
}

/// Returns the key that names the metric of a sweep.
fn metric_key(sweep: &SweepFile) -> &'static str {
    if sweep.metric.is_some() { "sweep.metric" } else { "metric_for_best_model" }
}

/// Checks each listed value in the first trial, because a later trial may draw it.
fn check_values(file: &RecipeKeys, sweep: &SweepFile, search: &Search) -> Result<(), RecipeError> {
    let base = overlay(&file.for_trials(), &search.values(0, &[], Vec::new).unwrap_or_default())?;
    // Only a validated recipe has the names of its rewards.
    let check_metric = |trial: &Result<Recipe, RecipeError>| match trial {
        Err(RecipeError::Value { key, found, expected })
            if key == "metric_for_best_model" && file.has_rewards() =>
        {
            let (found, expected) = (found.clone(), expected.clone());
            Err(RecipeError::Value { key: metric_key(sweep).into(), found, expected })
        }
        _ => Ok(()),
    };
    check_metric(&Recipe::try_from(base.clone()))?;
    for (key, values) in &sweep.parameters {
        let mut set = values.when().cloned().unwrap_or_default();
        let Some(choices) = values.choices() else {
            overlay(&base, &Values::from([(key.clone(), 1.into())]))?;
            continue;
        };
        for value in choices {
            set.insert(key.clone(), value.clone());
            let trial = overlay(&base, &set)?;
            check_received(trial.clone())?;
            let validated = Recipe::try_from(trial.clone());
            check_metric(&validated)?;
            // Other errors may come from a combination that no trial has.
            if let Err(error) = validated
                && matches!(&error, RecipeError::Value { key: bad, .. } if bad == key)
                && trial.surplus_key().is_none()
            {
                return Err(error);
            }
        }
    }
    Ok(())
}

/// Refuses a key that no trial gets: its condition names an unlisted value, or is circular.
fn check_conditions(sweep: &SweepFile) -> Result<(), SweepError> {
    let mut unset: Vec<&String> = sweep.parameters.keys().collect();
    while let Some(first) = unset.first() {
        let can_hold = |(other, value): (&String, &Value)| {
            let listed = sweep.parameters.get(other).and_then(SweepValues::choices);
            !unset.contains(&other) && listed.is_none_or(|listed| listed.contains(value))
        };
        let is_set =
            |key: &&String| sweep.parameters[*key].when().into_iter().flatten().all(can_hold);
        let next = unset.iter().position(is_set).ok_or_else(|| SweepError::Values {
            key: (*first).clone(),
            found: "has a condition that never holds".into(),
            expected: "listed values of keys that do not depend on it",
        })?;
        unset.remove(next);
    }
    Ok(())
}

fn first_swept(file: &RecipeKeys, fact: Fact) -> Option<&'static str> {
    Key::with(fact).map(Key::name).find(|key| file.varies(key))
}

/// Returns why a valid sweep will have no best trial, if so.
pub(crate) fn why_unranked(file: &RecipeKeys) -> Option<&'static str> {
    let is_off =
        file.eval_strategy == Some(EvalStrategy::No) && file.swept("eval_strategy").is_none();
    is_off.then_some(
        "with `eval_strategy: no`, trials get no rank and none is the best; remove that key",
    )
}

/// Returns whether the sweep gives a key more than one value.
fn has_several(file: &RecipeKeys, key: &str) -> bool {
    file.swept(key).is_some_and(|values| values.choices().is_none_or(|listed| listed.len() > 1))
}

/// Returns a note if a sweep over `r` changes the scaling too, which some users intend.
#[must_use]
pub fn scaling_hint(file: &RecipeKeys) -> Option<&'static str> {
    let is_fixed = !file.varies("lora_alpha") && file.use_rslora != Some(true);
    (has_several(file, "r") && is_fixed).then_some(
        "`lora_alpha` is fixed, so `r` also changes the scaling `lora_alpha / r`; \
         `sweep_tied_keys: {lora_alpha: {follows: r, factor: 2}}` keeps the scaling at 2",
    )
}

/// Returns the likely mistakes of a valid sweep.
#[must_use]
pub fn warnings(file: &RecipeKeys) -> Vec<String> {
    let mut warnings = Vec::from_iter(why_unranked(file).map(String::from));
    for (key, values) in file.sweep.iter().flat_map(|sweep| &sweep.parameters) {
        if let SweepValues::Range(range) = values
            && !range.distribution.is_log()
            && key != "seed"
            && range.min > 0.0
            && range.max / range.min > 99.0
        {
            warnings.push(format!(
                "`{key}` is drawn uniformly, so 9 of 10 trials are above {:.1e}; `distribution: \
                 log_uniform` covers each order of magnitude",
                range.max / 10.0
            ));
        }
    }
    let highest_rate = file.swept("learning_rate").and_then(|values| match values {
        SweepValues::Range(range) => Some(range.max),
        listed => listed.choices()?.iter().filter_map(Value::as_f64).reduce(f64::max),
    });
    if let Some(rate) = highest_rate.filter(|rate| *rate > 1.0) {
        warnings.push(format!(
            "`learning_rate` goes up to {rate:.4}, and training seldom survives a rate above 1; \
             usual ones are 1e-5 to 1e-3"
        ));
    }
    let ranking = file.ranking();
    if ranking != Ranking::by(&ranking.metric) {
        warnings.push(format!(
            "`goal` or `greater_is_better` reverses the usual direction of `{}`, so the worst \
             trial may rank first; remove that key unless you mean this",
            ranking.metric
        ));
    }
    warnings.extend(idle_keys(file).into_iter().map(idle_warning));
    if file.swept("notify").is_some() {
        warnings.push("trials send no notifications; set `notify` outside `parameters`".into());
    }
    warnings
}
