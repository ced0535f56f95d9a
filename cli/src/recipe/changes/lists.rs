//! Lists that are given to keys which take one value, as in `learning_rate=[1e-4, 3e-4]`.
//!
//! A sweep searches such a list, and the error of any other command points to `sweep`.

use std::collections::BTreeMap;
use std::path::Path;

use fleetune_import::normalize_number;
use fleetune_shared::Recipe;
use fleetune_shared::recipe::keys::{Fact, Key, Topic};
use fleetune_shared::recipe::{RecipeKeys, SweepValues};
use serde_json::{Value, json};

use super::Changes;
use super::change::Change;
use crate::Failure;
use crate::output::Output;

/// Values by the recipe key that they are for.
pub(crate) type ValuesByKey = BTreeMap<String, Vec<Value>>;

impl Change {
    /// Returns whether the change replaces the whole value of a key in which trials can differ.
    fn is_of_trials(&self) -> bool {
        self.within.is_empty() && Key::named(&self.key).is_some_and(|it| it.topic() != Topic::Sweep)
    }

    /// Returns the items of a list that is no value of the key itself.
    fn alternatives(&self) -> Option<Vec<Value>> {
        let items = self.readings[0].as_array().filter(|_| self.is_of_trials())?;
        let items = Vec::from_iter(items.iter().map(|item| self.typed(item)));
        let valid = items.iter().find(|item| self.takes(item))?;
        let is_one_value = match self.taken() {
            Some(Value::String(text)) => self.can_mean(text, valid),
            other => other.is_some(),
        };
        (!is_one_value).then_some(items)
    }

    /// Returns an item in the type of the key, such as 1000 for `1e3` steps.
    fn typed(&self, item: &Value) -> Value {
        if self.takes(item) { item.clone() } else { normalize_number(item.clone()) }
    }

    /// Returns whether a `text` in brackets can itself be the key's value, like `[INST]` as a prompt.
    fn can_mean(&self, text: &str, item: &Value) -> bool {
        if Fact::Path.holds_for(&self.key) {
            return Path::new(text).exists();
        }
        let is_valid = |value: Value| {
            let keys = json!({"model_name_or_path": "m", "dataset_name": "d", &self.key: value});
            RecipeKeys::from_value(keys).and_then(Recipe::try_from).is_ok()
        };
        is_valid(text.into()) || !is_valid(item.clone())
    }

    /// Returns the change that makes `values` the search of this change's key.
    fn searching(&self, values: Vec<Value>) -> Self {
        Self {
            key: "sweep".into(),
            within: vec!["parameters".into(), self.key.clone()],
            readings: vec![values.into()],
            searched: Some(self.key.clone()),
            ..self.clone()
        }
    }

    /// Returns a note if several values in brackets are taken as one text.
    fn text_note(&self) -> Option<String> {
        let items = self.readings[0].as_array().filter(|_| self.is_of_trials())?;
        let Self { key, text, .. } = self;
        (items.len() > 1 && self.taken()?.is_string()).then(|| {
            let flag = flag(&format!("sweep.parameters.{key}"), text);
            format!("`{key}` takes the brackets as part of one text; `{flag}` searches the items")
        })
    }

    /// Returns a note if the key takes a list itself, so that several values in brackets make one trial.
    fn list_note(&self) -> Option<String> {
        let items = self.taken()?.as_array().filter(|_| self.is_of_trials())?;
        let Self { key, text, .. } = self;
        (items.len() > 1).then(|| {
            let flag = flag(&format!("sweep.parameters.{key}"), text);
            format!("`{key}` takes the whole list as one value; `{flag}` adds each item on its own")
        })
    }

    /// Returns the change with `a,b` written as the list `[a, b]`; `None` without such commas.
    fn with_brackets(&self) -> Option<Self> {
        let items = Vec::from_iter(self.text.split(',').map(str::trim));
        if items.len() < 2 || self.readings[0].is_array() || !self.is_of_trials() {
            return None;
        }
        Self::parse(&format!("{}=[{}]", self.key, items.join(", "))).ok()
    }

    /// Returns whether the change has values between commas, such as `1e-3,2e-3`, which the key cannot take as one.
    fn is_bare_list(&self) -> bool {
        self.taken().is_none() && self.with_brackets().is_some()
    }

    /// Refuses a list that only a sweep can take.
    pub(super) fn require_one_value(&self) -> Result<(), Failure> {
        let Self { origin, key, text, .. } = self;
        self.alternatives().map_or(Ok(()), |_| {
            Err(Failure::new("recipe", format!("{origin}: `{key}` takes one value, not a list"))
                .hint(search_hint(&flag(key, text))))
        })
    }

    /// Returns the flag that makes a sweep search the values, if the change has several.
    pub(super) fn search_flag(&self) -> Option<String> {
        let listed = self.with_brackets().unwrap_or_else(|| self.clone());
        listed.alternatives().map(|_| flag(&listed.key, &listed.text))
    }
}

impl Changes {
    /// Returns the changes as a sweep reads them: it searches a list for a key that takes one value.
    pub(crate) fn with_searched_lists(self, output: &Output) -> Self {
        let mut changes: Vec<Change> = Vec::new();
        for change in self.0 {
            // The last change of a key counts.
            changes.retain(|earlier| earlier.searched.as_ref() != Some(&change.key));
            if let Some(values) = change.alternatives() {
                changes.retain(|earlier| earlier.key != change.key);
                changes.push(change.searching(values));
            } else {
                change.text_note().iter().for_each(|note| output.note(note));
                changes.push(change);
            }
        }
        Self(changes)
    }

    /// Returns the first key that is given a list to search.
    pub(crate) fn first_listed_key(&self) -> Option<&str> {
        self.0.iter().find(|change| change.alternatives().is_some()).map(|it| it.key.as_str())
    }

    /// Divides the changes into values for the keys that the sweep of `file` searches, and the others.
    pub(crate) fn split_searched(
        self,
        file: &RecipeKeys,
        output: &Output,
    ) -> Result<(ValuesByKey, Self), Failure> {
        let (mut values, mut others) = (ValuesByKey::new(), Vec::new());
        for change in self.0 {
            let key = match change.within.as_slice() {
                [] => change.key.clone(),
                [section, key] if change.key == "sweep" && section == "parameters" => key.clone(),
                _ => String::new(),
            };
            if file.swept(&key).is_none() {
                others.push(change);
                continue;
            }
            let origin = change.origin.clone();
            if let Some(flag) = change.search_flag().filter(|_| change.is_bare_list()) {
                let why = format!("{origin}: several values need brackets, as in `{flag}`");
                return Err(Failure::new("recipe", why));
            }
            change.text_note().or_else(|| change.list_note()).iter().for_each(|it| output.note(it));
            let single = || change.taken().map(|value| vec![value.clone()]);
            let listed = change.alternatives().or_else(single).filter(|_| change.is_of_trials());
            let change = listed.map_or_else(|| change.clone(), |it| change.searching(it));
            let changed = Self(vec![change]).apply(file)?.file;
            let Some(listed) = changed.swept(&key).and_then(SweepValues::choices) else {
                return Err(Failure::usage(&format!("{origin}: expected a value or a list")));
            };
            values.entry(key).or_default().extend_from_slice(listed);
        }
        Ok((values, Self(others)))
    }
}

/// The flag `--set` for a value that a user has given to a key in the style of another tool.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum SetFlag {
    Value(String),
    /// Several values, which only a sweep takes.
    Search(String),
}

impl SetFlag {
    pub(crate) fn of(key: &str, text: &str) -> Self {
        let Ok(change) = Change::parse(&format!("{key}={text}")) else {
            return Self::Value(flag(key, "VALUE"));
        };
        if let Some(flag) = change.search_flag() {
            return Self::Search(flag);
        }
        let listed = change.with_brackets().filter(|it| it.taken().is_some_and(Value::is_array));
        let is_refused = change.is_of_trials() && change.is_own() && change.taken().is_none();
        Self::Value(match listed {
            Some(listed) => flag(key, &listed.text),
            None if is_refused => flag(key, "VALUE"),
            None => flag(key, text),
        })
    }
}

/// Returns the hint for a `flag` with several values that another command than `sweep` was given.
pub(crate) fn search_hint(flag: &str) -> String {
    format!("`fleetune sweep RECIPE {flag}` trains once with each value")
}

/// Returns `--set KEY=VALUE` as a shell takes it.
fn flag(key: &str, text: &str) -> String {
    let pair = format!("{key}={text}");
    let is_plain = shell_words::quote(text) == text;
    format!("--set {}", if is_plain { pair.as_str().into() } else { shell_words::quote(&pair) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::Mode;

    fn recipe(keys: &str) -> RecipeKeys {
        RecipeKeys::read(&format!("model_name_or_path: m\ndataset_name: d\n{keys}")).unwrap()
    }

    fn changes(pairs: &[&str]) -> Changes {
        Changes::parse(pairs.iter().copied()).unwrap()
    }

    fn swept(keys: &str, pairs: &[&str]) -> Value {
        let changes = changes(pairs).with_searched_lists(&Output::new(Mode::Quiet));
        json!(changes.apply(&recipe(keys)).unwrap().file)
    }

    #[test]
    fn a_sweep_searches_a_list_for_a_key_that_takes_one_value() {
        for (pair, key, values) in [
            ("learning_rate=[1e-4, 3e-4]", "learning_rate", json!([1e-4, 3e-4])),
            ("lr=[1e-4]", "learning_rate", json!([1e-4])),
            ("max_steps=[1e2, 5]", "max_steps", json!([100, 5])),
            ("use_dora=[true,false]", "use_dora", json!([true, false])),
            ("optim=[sgd, adamw_torch]", "optim", json!(["sgd", "adamw_torch"])),
            ("model_name_or_path=[a/b, 007]", "model_name_or_path", json!(["a/b", "007"])),
            ("init_lora_weights=[pissa, true]", "init_lora_weights", json!(["pissa", true])),
        ] {
            assert_eq!(swept("", &[pair])["sweep"]["parameters"], json!({key: values}), "{pair}");
        }
        let both = swept("sweep: {parameters: {r: [1], seed: [2]}}", &["r=[4, 8]"]);
        assert_eq!(both["sweep"]["parameters"], json!({"r": [4, 8], "seed": [2]}));
    }

    #[test]
    fn a_list_that_a_key_takes_keeps_its_meaning() {
        for pair in [
            "target_modules=[q_proj, v_proj]",
            "dataset_name=[a.jsonl, b.jsonl]",
            "labels=[a, b]",
            "system_prompt=[a, b]",
            "name=[1]",
            "dataset_text_field=[x]",
        ] {
            let plain = changes(&[pair]).apply(&recipe("")).unwrap().file;
            assert_eq!(swept("", &[pair]), json!(plain), "{pair}");
        }
        let note = Change::parse("system_prompt=[a, b]").unwrap().text_note().unwrap();
        assert!(note.contains("`--set 'sweep.parameters.system_prompt=[a, b]'`"), "{note}");
    }

    #[test]
    fn the_last_change_of_a_key_counts() {
        let fixed = swept("", &["r=[4, 8]", "r=2"]);
        assert_eq!((&fixed["r"], &fixed["sweep"]), (&json!(2), &Value::Null));
        let searched = swept("", &["r=2", "r=[1]", "r=[4, 8]"]);
        assert_eq!(searched["r"], Value::Null);
        assert_eq!(searched["sweep"]["parameters"]["r"], json!([4, 8]));
    }

    #[test]
    fn a_searched_key_displaces_its_rivals() {
        assert_eq!(swept("max_steps: 9", &["epochs=[1, 2]"])["max_steps"], Value::Null);
        assert_eq!(swept("r: 4", &["use_peft=[false, true]"])["r"], 4);
        let explicit = swept("max_steps: 9", &["sweep.parameters.num_train_epochs=[1, 2]"]);
        assert_eq!(explicit["max_steps"], 9);
    }

    #[test]
    fn the_error_of_several_values_points_to_a_sweep() {
        let hint = |pair| match changes(&[pair]).apply(&recipe("")) {
            Err(Failure::Error(report)) => report.hint.unwrap(),
            other => panic!("{other:?}"),
        };
        let expected = search_hint("--set 'learning_rate=[1e-4, 3e-4]'");
        assert_eq!(hint("lr=[1e-4, 3e-4]"), expected);
        assert_eq!(hint("learning_rate=1e-4,3e-4"), expected);
        assert_eq!(hint("base_model=[a, b]"), search_hint("--set 'model_name_or_path=[a, b]'"));
        assert!(changes(&["r=[1, 2]", "r=3"]).apply(&recipe("")).is_ok());
        assert!(!hint("learning_rate=[a, b]").contains("sweep"));
    }

    #[test]
    fn values_of_searched_keys_are_split_from_other_changes() {
        let file = recipe("sweep: {parameters: {r: [4], dataset_name: [d]}}");
        let pairs =
            ["rank=8", "r=[16, 32]", "sweep.parameters.r=[2]", "dataset_name=[a, b]", "seed=1"];
        let (values, others) = changes(&pairs)
            .split_searched(&file, &Output::new(crate::output::Mode::Quiet))
            .unwrap();
        assert_eq!(json!(values), json!({"r": [8, 16, 32, 2], "dataset_name": [["a", "b"]]}));
        assert!(others.touches("seed") && !others.touches("r") && !others.touches("sweep"));
        for pair in ["r=many", "r=4,8", "sweep.parameters.r={min: 1, max: 9}"] {
            assert!(
                changes(&[pair])
                    .split_searched(&file, &Output::new(crate::output::Mode::Quiet))
                    .is_err(),
                "{pair}"
            );
        }
    }
}
