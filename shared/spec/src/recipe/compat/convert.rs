//! Conversions between the product's recipe files and the released type.
//!
//! A key is *later* if the released type lacks it, or lacks its word. The released type holds such a
//! key only in a sweep, as the parameter `KEY: {values: [VALUE]}`, which gives all trials that value.
//! Sweeps need this, because the released commands and pipelines that hold them have that type.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::recipe::{RecipeError, RecipeFile, RecipeKeys, SweepOptions, SweepValues, refuse};

type Parameters = BTreeMap<String, SweepValues>;

impl RecipeKeys {
    /// Converts the released type; the inverse of [`Self::to_released`].
    #[must_use]
    pub fn from_released(file: &RecipeFile) -> Self {
        Self::copy_of(file).with_fixed_keys()
    }

    /// Restores the later keys that [`Self::to_released`] has stored as parameters.
    pub(super) fn with_fixed_keys(mut self) -> Self {
        let Some(sweep) = &mut self.sweep else { return self };
        let mut parameters = sweep.parameters.clone();
        let fixed = take_fixed(&mut parameters, is_later);
        if fixed.is_empty() {
            return self;
        }
        // Each is valid alone, but two may be names of one key. They then stay parameters.
        let Ok(keys) = Self::deserialize(&Value::Object(fixed)) else { return self };
        sweep.parameters = parameters;
        keys.or(self)
    }

    /// Converts to the released type, with the same meaning.
    ///
    /// # Errors
    /// If it has a later key and no sweep, or its sweep gives a later key other values under `when`.
    pub fn to_released(&self) -> Result<RecipeFile, RecipeError> {
        let (mut file, later) = self.released_part();
        let later = self.values_of(|key| later.contains(&key.name()));
        if let Some(sweep) = &mut file.sweep {
            fix(&mut sweep.parameters, later, is_later)?;
        } else if let Some((key, value)) = later.iter().next() {
            return refuse(key, value, "what version 0.4.0 reads; a `Recipe` can hold this");
        }
        Ok(file)
    }

    /// Converts like [`Self::to_released`], or else leaves the later keys out.
    #[must_use]
    pub fn to_released_lossy(&self) -> RecipeFile {
        self.to_released().unwrap_or_else(|_| self.released_part().0)
    }
}

fn is_later(key: &str, value: &Value) -> bool {
    RecipeKeys::deserialize(&json!({key: value}))
        .is_ok_and(|keys| !keys.released_part().1.is_empty())
}

/// Adds the `later` keys to a sweep. One that the sweep sets in every trial has no effect, and is
/// left out.
fn fix(
    parameters: &mut Parameters,
    later: Map<String, Value>,
    is_later: fn(&str, &Value) -> bool,
) -> Result<(), RecipeError> {
    // The user's own parameters of this form stay parameters, as plain lists.
    for (key, value) in take_fixed(parameters, is_later) {
        parameters.insert(key, SweepValues::Choice(vec![value]));
    }
    for (key, value) in later {
        if parameters.get(&key).is_some_and(|swept| swept.when().is_some()) {
            return refuse(&key, value, "it to be left out where `sweep` sets it under `when`");
        }
        let fixed = SweepOptions { values: vec![value], when: BTreeMap::new() };
        parameters.entry(key).or_insert(SweepValues::Options(fixed));
    }
    Ok(())
}

/// Removes and returns the keys that [`fix`] has added.
fn take_fixed(
    parameters: &mut Parameters,
    is_later: fn(&str, &Value) -> bool,
) -> Map<String, Value> {
    let mut fixed = Map::new();
    parameters.retain(|key, swept| match (&*swept, swept.choices(), swept.when()) {
        (SweepValues::Options(_), Some([value]), None) if is_later(key, value) => {
            fixed.insert(key.clone(), value.clone());
            false
        }
        _ => true,
    });
    fixed
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recipe::{Recipe, schema};

    /// Stands in for a version whose released type lacks `seed`, and the word `sgd`.
    fn is_later(key: &str, value: &Value) -> bool {
        key == "seed" || (key == "optim" && value == "sgd")
    }

    fn fixed(parameters: Value, later: Value) -> Result<Parameters, RecipeError> {
        let mut parameters = Parameters::deserialize(parameters).unwrap();
        fix(&mut parameters, Map::deserialize(later).unwrap(), is_later).map(|()| parameters)
    }

    #[test]
    fn later_keys_and_words_pass_through_a_stored_sweep() {
        let own = json!({"r": {"values": [4]}});
        let later = json!({"seed": 7, "optim": "sgd"});
        let stored = json!(fixed(own.clone(), later.clone()).unwrap());
        assert_eq!(stored["seed"], json!({"values": [7]}));
        let mut parameters = Parameters::deserialize(stored).unwrap();
        assert_eq!(Value::Object(take_fixed(&mut parameters, is_later)), later);
        assert_eq!(json!(parameters), own);
    }

    #[test]
    fn a_later_key_that_the_user_sweeps_stays_a_parameter() {
        let mut parameters = fixed(json!({"seed": {"values": [1]}}), json!({"seed": 7})).unwrap();
        assert!(take_fixed(&mut parameters, is_later).is_empty());
        assert_eq!(json!(parameters), json!({"seed": [1]}));

        let conditional = json!({"r": [4, 8], "seed": {"values": [1], "when": {"r": 4}}});
        assert!(fixed(conditional.clone(), json!({})).is_ok());
        let error = fixed(conditional, json!({"seed": 7})).unwrap_err().to_string();
        assert!(
            error.contains("`seed` is 7, expected it to be left out where `sweep` sets it"),
            "{error}"
        );
    }

    #[test]
    fn a_recipe_of_a_release_is_the_same_in_both_types() {
        let text = "
            model_name_or_path: m
            dataset_name: d
            card: A
            eval_strategy: 'no'
            rank_pattern: {b: 2, a: 4}
            sweep: {parameters: {r: {values: [4]}}}";
        let recipe = Recipe::read(text).unwrap();
        let file = RecipeFile::read(text).unwrap();
        assert_eq!(serde_json::to_string(&file).unwrap(), recipe.canonical_json());
        assert_eq!(recipe.keys().to_released_lossy(), file);
        assert_eq!(Recipe::try_from(file.clone()).as_ref(), Ok(&recipe));
        assert_eq!(recipe.with_offloading(true).keys().activation_offloading, Some(true));
        let unbounded = RecipeFile { learning_rate: Some(f64::INFINITY), ..file };
        assert!(Recipe::try_from(unbounded).is_err());
    }

    #[test]
    fn the_released_type_has_the_schema_of_its_keys() {
        let released = schemars::schema_for!(RecipeFile).to_value();
        let all = schema();
        assert_eq!(released["description"], all["description"]);
        for (key, form) in released["properties"].as_object().unwrap() {
            assert_eq!(form["description"], all["properties"][key]["description"], "{key}");
        }
    }
}
