//! Keys whose value in each trial follows from that of another key.

use fleetune_shared::recipe::keys::{Fact, Key};
use fleetune_shared::recipe::sweep_keys::TiedKey;
use fleetune_shared::recipe::{RecipeError, RecipeKeys, SweepStrategy, SweepValues, nearest_key};
use fleetune_shared::trial_label::SEED;
use serde_json::{Value, json};

use super::SweepError;
use crate::state::Values;

/// Validated `sweep_tied_keys`.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct TiedKeys(Vec<Rule>);

#[derive(Clone, Debug, PartialEq)]
struct Rule {
    key: String,
    follows: String,
    /// Value of `follows` in the recipe, for trials that have none of their own.
    written: Option<f64>,
    factor: f64,
    is_whole: bool,
}

impl TiedKeys {
    pub(super) fn of(file: &RecipeKeys, strategy: SweepStrategy) -> Result<Self, SweepError> {
        let tied = file.sweep_tied_keys.iter().flatten();
        let rules = tied.map(|(key, tied)| rule(file, strategy, key, tied));
        Ok(Self(rules.collect::<Result<_, RecipeError>>()?))
    }

    /// Returns the values of a trial with its tied keys.
    pub(super) fn added_to(&self, mut values: Values) -> Values {
        for rule in &self.0 {
            let followed = values.get(&rule.follows).and_then(Value::as_f64).or(rule.written);
            let Some(followed) = followed else { continue };
            // Twelve digits keep 3 × 0.1 readable.
            let exact = followed * rule.factor;
            let number: f64 = format!("{exact:.11e}").parse().unwrap_or(exact);
            let is_whole = rule.is_whole || (number.fract() == 0.0 && number.abs() < 1e15);
            let value = if is_whole { json!(number.round() as i64) } else { json!(number) };
            values.insert(rule.key.clone(), value);
        }
        values
    }
}

fn rule(
    file: &RecipeKeys,
    strategy: SweepStrategy,
    key: &str,
    tied: &TiedKey,
) -> Result<Rule, RecipeError> {
    let named = |name: &str| {
        let unknown = || RecipeError::UnknownKeys(vec![(name.to_owned(), nearest_key(name))]);
        Key::named(name).ok_or_else(unknown)
    };
    let refuse = |found: &str, expected: &str| -> Result<Rule, RecipeError> {
        let key = format!("sweep_tied_keys.{key}");
        Err(RecipeError::Value { key, found: found.into(), expected: expected.into() })
    };
    let own = named(key)?;
    let follows = tied.follows.as_str();
    let written = file.written(named(follows)?).as_ref().and_then(Value::as_f64);
    let factor = tied.factor.unwrap_or(1.0);
    let tied_to = format!("tied to `{follows}`");
    let are_numbers = |values: &SweepValues| {
        values.choices().is_none_or(|choices| choices.iter().all(Value::is_number))
    };
    if file.swept(key).is_some() {
        return refuse("also in `sweep.parameters`", "only one of the two");
    }
    if !takes(key, json!(2)) {
        return refuse("a key that takes no number", "one that does");
    }
    if own.has(Fact::HoldsOut) || key == SEED || follows == SEED {
        return refuse(&tied_to, "two keys that choose neither the seed nor the validation rows");
    }
    if file.sweep_tied_keys.as_ref().is_some_and(|all| all.contains_key(follows)) {
        return refuse(&tied_to, "a key that is not tied itself");
    }
    if !file.swept(follows).map_or(written.is_some(), are_numbers) {
        return refuse(&tied_to, "a key to which `sweep.parameters` or the recipe gives numbers");
    }
    if !(factor.is_finite() && factor > 0.0) {
        return refuse(&format!("tied with the factor {factor}"), "a factor above 0");
    }
    if strategy == SweepStrategy::Pbt && !own.has(Fact::Live) {
        return refuse("a key that cannot change during a run", "another with `strategy: pbt`");
    }
    let is_whole = takes_integers(key);
    Ok(Rule { key: key.into(), follows: follows.into(), written, factor, is_whole })
}

fn takes(key: &str, value: Value) -> bool {
    RecipeKeys::from_value(json!({key: value})).is_ok()
}

/// Whether a recipe key takes whole numbers only.
pub(super) fn takes_integers(key: &str) -> bool {
    takes(key, json!(2)) && !takes(key, json!(2.5))
}
