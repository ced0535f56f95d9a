//! Parameters of a sweep whose values all give the same weights.

use std::collections::BTreeMap;

use fleetune_shared::recipe::keys::{Key, Topic};
use fleetune_shared::recipe::{RecipeKeys, SweepValues};
use fleetune_shared::{Recent, Recipe, TrialView};
use serde_json::Value;

use super::overlay;
use super::search::Search;
use crate::state::Values;

/// Maximum number of values of a key, and of trials, that are tried.
const TRIED_MAX: usize = 64;

thread_local! {
    /// Results for the latest sweeps, whose views are polled. `top` polls all open sweeps in turn.
    static FOUND: Recent<RecipeKeys, Vec<&'static str>, 64> = Recent::default();
}

/// Returns the swept keys that have no effect on the weights beside the recipe's other keys.
#[must_use]
pub fn idle_keys(file: &RecipeKeys) -> Vec<&'static str> {
    FOUND.with(|found| found.get(|known| known == file, || (file.clone(), find(file))))
}

/// Returns the warning of one of the [`idle_keys`].
#[must_use]
pub fn idle_warning(key: &str) -> String {
    format!(
        "`{key}` does not change what this recipe learns, so none of its values is the best; \
         remove it from `parameters`, or set the key that it depends on"
    )
}

/// Returns the values of a trial, without those of the sweep's [`idle_keys`].
#[must_use]
pub fn effective_values(trial: &TrialView, idle: &[impl AsRef<str>]) -> BTreeMap<String, String> {
    let mut values = trial.values.clone();
    values.retain(|key, _| idle.iter().all(|idle| idle.as_ref() != key));
    values
}

fn find(file: &RecipeKeys) -> Vec<&'static str> {
    let (Some(sweep), Ok(search)) = (&file.sweep, Search::of_keys(file)) else {
        return Vec::new();
    };
    // A key may need a value of another one, as `sgd_momentum` needs `optim: sgd`.
    let mut trials = search.next_values(&[], search.trials_max.min(TRIED_MAX as u64));
    let first = trials.first().cloned().unwrap_or_default();
    for (key, values) in &sweep.parameters {
        trials.extend(varied(&first, key, values));
    }
    let base = file.for_trials();
    let is_idle = |key: &&Key| {
        let Some(values) = file.swept(key.name()) else { return false };
        let recipe = |trial: Values| {
            Recipe::try_from(overlay(&base, &search.tied_keys.added_to(trial)).ok()?).ok()
        };
        // `None` if the trial is valid with fewer than two values.
        let has_effect = |trial: &Values| {
            let mut recipes = varied(trial, key.name(), values).filter_map(recipe).peekable();
            let first = recipes.next()?;
            recipes.peek()?;
            Some(recipes.any(|other| learn_differently(key, &first, &other)))
        };
        let mut verdicts = trials.iter().filter_map(has_effect).peekable();
        verdicts.peek().is_some() && verdicts.all(|has_effect| !has_effect)
    };
    Key::all().filter(is_idle).map(Key::name).collect()
}

/// Returns a trial with each choice of one key, or with both ends of its range.
fn varied(trial: &Values, key: &str, values: &SweepValues) -> impl Iterator<Item = Values> {
    let tried: Vec<Value> = match values {
        SweepValues::Range(range) if range.distribution.is_integer() => {
            vec![(range.min as i64).into(), (range.max as i64).into()]
        }
        SweepValues::Range(range) => vec![range.min.into(), range.max.into()],
        listed => listed.choices().into_iter().flatten().take(TRIED_MAX).cloned().collect(),
    };
    tried.into_iter().map(move |value| {
        let mut trial = trial.clone();
        trial.extend(values.when().cloned().unwrap_or_default());
        trial.insert(key.to_owned(), value);
        trial
    })
}

/// Returns whether two trials that differ in the parameter `swept` can end with different weights.
fn learn_differently(swept: &Key, a: &Recipe, b: &Recipe) -> bool {
    let selects = a.evaluation.selects_result() || b.evaluation.selects_result();
    // A fraction in `warmup_steps` is read as another key.
    swept.changes_weights()
        && (selects || swept.topic() != Topic::Evaluation)
        && Key::all().any(|key| a.keys().differs_in(b.keys(), key) && key.differs(a, b))
}

#[cfg(test)]
mod tests {
    use super::super::check::{check, warnings};
    use super::*;

    fn file(keys: &str, strategy: &str, parameters: &str) -> RecipeKeys {
        let sweep =
            format!("{{strategy: {strategy}, max_trials: 2, parameters: {{{parameters}}}}}");
        let data = "model_name_or_path: m\ndataset_name: d\neval_dataset: e";
        RecipeKeys::read(&format!("{data}\n{keys}\nsweep: {sweep}")).unwrap()
    }

    #[test]
    fn a_parameter_without_an_effect_gets_a_warning() {
        for (keys, parameters, idle) in [
            ("", "lr: [0.1, 0.2], r: [4], warmup_steps: [0.1, 0.2]", ""),
            ("", "save_steps: [1, 2], r: [4, 8]", "save_steps"),
            ("", "sgd_momentum: {min: 0, max: 0.9}", "sgd_momentum"),
            ("", "sgd_momentum: [0, 0.9], optim: [adafactor, lion, sgd]", ""),
            ("", "sgd_momentum: {values: [0, 0.9], when: {optim: sgd}}, optim: [lion, sgd]", ""),
            ("", "embedding_lr: [0.1, 0.2]", "embedding_lr"),
            ("load_best_model_at_end: false", "eval_steps: [1, 2]", "eval_steps"),
            ("", "eval_steps: [1, 2]", ""),
            ("max_steps: 9", "epochs: [1, 2]", "num_train_epochs"),
            ("warmup_steps: 9", "warmup_ratio: [0, 0.1]", "warmup_ratio"),
            ("lr_scheduler_type: constant", "warmup_steps: [1, 2]", "warmup_steps"),
            ("task: dpo", "lora_dropout: [0, 0.1]", "lora_dropout"),
            ("task: dpo\ndisable_dropout: false", "lora_dropout: [0, 0.1]", ""),
        ] {
            let file = file(keys, "random", parameters);
            check(&file).unwrap();
            assert_eq!(idle_keys(&file).join(" "), idle, "{keys}; {parameters}");
            let is_warned = warnings(&file).concat().contains("none of its values is the best");
            assert_eq!(is_warned, !idle.is_empty());
        }
    }

    #[test]
    fn added_tokens_have_an_effect() {
        assert_eq!(idle_keys(&file("", "grid", "add_tokens: [[a], [b]]")), [""; 0]);
    }

    #[test]
    fn losses_with_different_meanings_are_refused() {
        for (keys, parameters) in [
            ("task: dpo", "rpo_alpha: [0.1, 0.5, 1]"),
            ("task: kto", "desirable_weight: [1, 2]"),
            ("", "assistant_only_loss: [true, false]"),
        ] {
            let expected = "changes what `eval_loss` measures";
            for strategy in ["tpe", "grid"] {
                let error = check(&file(keys, strategy, parameters)).unwrap_err().to_string();
                assert!(error.contains(expected), "{error}");
            }
        }
    }
}
