//! Change of one key, or of a part of its value.

use std::path::PathBuf;

use fleetune_import::detect::has_borrowed_value;
use fleetune_import::{Borrowed, normalize_number};
use fleetune_shared::recipe::keys::{Fact, Key};
use fleetune_shared::recipe::{
    RecipeError, RecipeKeys, nearest_key, read_values_with, stands_for_text,
};
use fleetune_shared::trial_label::shown;
use serde_json::{Map, Value, json};

use super::paths;
use crate::Failure;
use crate::limits::KEY_PARTS_MAX;

#[derive(Clone, Debug)]
pub(super) struct Change {
    /// Flag or place in a file, for messages.
    pub(super) origin: String,
    /// Key of the recipe, or of another tool.
    pub(super) key: String,
    /// Keys and list positions within its value.
    pub(super) within: Vec<String>,
    /// Value as written.
    pub(super) text: String,
    /// Readings of the value; the first that the key takes counts. Never empty.
    pub(super) readings: Vec<Value>,
    /// Folder that paths in the value are relative to, if it is not the recipe's.
    pub(super) folder: Option<PathBuf>,
    /// Key that was given a list, if the change puts that list into `sweep.parameters`.
    pub(super) searched: Option<String>,
}

impl Change {
    /// Parses `KEY=VALUE`.
    pub(super) fn parse(pair: &str) -> Result<Self, Failure> {
        let origin = format!("--set {}", shown(pair));
        let Some((key, text)) = pair.split_once('=') else {
            return Err(Failure::usage(&format!("{origin}: expected KEY=VALUE, such as r=16")));
        };
        let text = text.trim();
        if text.is_empty() {
            let failure = Failure::usage(&format!("{origin}: the value is missing"));
            return Err(failure.hint("the value `null` removes a key"));
        }
        Self::new(origin, key.trim(), text.to_owned(), readings(key.trim(), text))
    }

    pub(super) fn of_value(origin: &str, key: &str, value: Value) -> Result<Self, Failure> {
        Self::new(origin.to_owned(), key, value.to_string(), vec![value])
    }

    fn new(
        origin: String,
        dotted: &str,
        text: String,
        readings: Vec<Value>,
    ) -> Result<Self, Failure> {
        let (key, rest) = dotted.split_once('.').map_or((dotted, None), |(a, b)| (a, Some(b)));
        let borrowed = || (rest.is_none() && Borrowed::knows(key)).then(|| key.to_owned());
        let Some(key) = own_key(key).or_else(borrowed) else {
            let unknown = RecipeError::UnknownKeys(vec![(shown(key), nearest_key(key))]);
            return Err(refused(&origin, unknown));
        };
        let mut within: Vec<String> = match rest {
            None => Vec::new(),
            Some(module) if Fact::Patterns.holds_for(&key) => vec![module.to_owned()],
            Some(rest) => rest.split('.').map(str::to_owned).collect(),
        };
        if within.len() >= KEY_PARTS_MAX || within.iter().any(String::is_empty) {
            let expected = format!("expected up to {KEY_PARTS_MAX} names with a dot between them");
            return Err(Failure::usage(&format!("{origin}: {expected}")));
        }
        // The section has these keys by their first names, and would then have them twice.
        match (key.as_str(), within.first().map(String::as_str)) {
            ("sweep", Some("trials")) => within[0] = "max_trials".into(),
            ("sweep", Some("method")) => within[0] = "strategy".into(),
            ("sweep", Some("parameters")) if within.len() > 1 => {
                within[1] = own_key(&within[1]).unwrap_or_else(|| within[1].clone());
            }
            _ => {}
        }
        Ok(Self { origin, key, within, text, readings, folder: None, searched: None })
    }

    /// Returns whether the key and its value are those of recipes, and need no translation.
    pub(super) fn is_own(&self) -> bool {
        RecipeKeys::is_key(&self.key) && !has_borrowed_value(&self.key, &self.readings[0])
    }

    /// Returns the changes of `keys` that a key of another tool stands for, and notes for the user.
    pub(super) fn borrowed(
        &self,
        keys: &Map<String, Value>,
    ) -> Result<(Vec<Self>, Vec<String>), Failure> {
        let given = Map::from_iter([(self.key.clone(), self.readings[0].clone())]);
        let found =
            Borrowed::translate(given, keys).map_err(|error| refused(&self.origin, error))?;
        let change = |(key, value)| {
            let is_unchanged = value == self.readings[0];
            let readings = if is_unchanged { self.readings.clone() } else { vec![value] };
            Self { key, readings, ..self.clone() }
        };
        Ok((found.keys.into_iter().map(change).collect(), found.notes))
    }

    /// Returns the dotted key and the value, each on one short line.
    pub(super) fn listed(&self) -> (String, String) {
        let parts = std::iter::once(&self.key).chain(&self.within).map(String::as_str);
        (shown(&parts.collect::<Vec<_>>().join(".")), shown(&self.text))
    }

    /// Writes the first reading that the key takes into `keys`, or else the first of all.
    pub(super) fn apply(&self, keys: &mut Map<String, Value>) -> Result<(), Failure> {
        let before = keys.get(&self.key).cloned().unwrap_or_default();
        let with = |reading: &Value| {
            let mut value = reading.clone();
            if let Some(folder) = &self.folder {
                paths::make_absolute(&self.key, &self.within, &mut value, folder);
            }
            let mut whole = before.clone();
            put(&mut whole, &self.within, value).map(|()| whole)
        };
        let tried = self.readings.iter().map(with).collect::<Result<Vec<_>, _>>();
        let mut tried = tried.map_err(|why| refused(&self.origin, RecipeError::Type(why)))?;
        let taken = tried.iter().position(|value| self.read(value).is_ok());
        match tried.swap_remove(taken.unwrap_or(0)) {
            Value::Null => keys.shift_remove(&self.key),
            value => keys.insert(self.key.clone(), value),
        };
        Ok(())
    }

    /// Returns an error if the value that `keys` has for this key is of a wrong type.
    pub(super) fn check(&self, keys: &Map<String, Value>) -> Result<(), RecipeError> {
        keys.get(&self.key).map_or(Ok(()), |value| self.read(value))
    }

    /// Returns the first reading that the key takes as its whole value.
    pub(super) fn taken(&self) -> Option<&Value> {
        self.readings.iter().find(|value| self.takes(value))
    }

    /// Returns whether `value` has the type of the key.
    pub(super) fn takes(&self, value: &Value) -> bool {
        self.read(value).is_ok()
    }

    fn read(&self, value: &Value) -> Result<(), RecipeError> {
        RecipeKeys::from_value(json!({self.key.as_str(): value})).map(drop)
    }
}

/// Converts an error, whose message then begins with the origin of the change.
pub(super) fn refused(origin: &str, error: RecipeError) -> Failure {
    Failure::from(error).reworded(|message| message.replacen("recipe", origin, 1))
}

/// Returns the recipe's name of a key, also for a synonym that takes the same values.
fn own_key(key: &str) -> Option<String> {
    Key::spelled(key).map(|key| key.name().to_owned())
}

/// Returns whether a number or truth value stands for text, at the keys `within` a changed value.
pub(crate) fn sets_text(dotted: &str, within: &[&str], value: &Value) -> bool {
    let mut parts = dotted.split('.').filter(|part| part.parse::<usize>().is_err());
    let Some(key) = parts.next().and_then(own_key) else { return false };
    stands_for_text(
        &[&[key.as_str()], parts.collect::<Vec<_>>().as_slice(), within].concat(),
        value,
    )
}

/// Returns the meanings that a value on a command line can have: YAML, or else the text itself.
fn readings(key: &str, text: &str) -> Vec<Value> {
    let literal = Value::from(text);
    let is_text =
        |path: &[&str], value: &Value| sets_text(key, path.get(1..).unwrap_or_default(), value);
    let parsed = match read_values_with(&format!("value: {text}"), &is_text) {
        Ok(Value::Object(mut keys)) if keys.len() == 1 => keys.shift_remove("value"),
        _ => None,
    };
    match parsed {
        Some(quoted @ Value::String(_)) if text.starts_with(['"', '\'']) => vec![quoted],
        Some(Value::Null) if ["null", "Null", "NULL", "~"].contains(&text) => vec![Value::Null],
        // YAML would take a part of such a text for a comment or an anchor.
        None | Some(Value::Null | Value::String(_)) => vec![literal],
        Some(value) => vec![value.clone(), normalize_number(value), literal],
    }
}

/// Replaces the part of `whole` that `within` leads to. A null `value` removes the part.
fn put(whole: &mut Value, within: &[String], value: Value) -> Result<(), String> {
    let Some((name, rest)) = within.split_first() else {
        *whole = value;
        return Ok(());
    };
    let removes = value.is_null() && rest.is_empty();
    match whole {
        Value::Null if value.is_null() => {}
        Value::Null => {
            *whole = Value::Object(Map::new());
            put(whole, within, value)?;
        }
        Value::Object(keys) if removes || (value.is_null() && !keys.contains_key(name)) => {
            keys.shift_remove(name);
        }
        Value::Object(keys) => put(keys.entry(name).or_insert(Value::Null), rest, value)?,
        Value::Array(items) => match name.parse::<usize>().ok().filter(|at| *at < items.len()) {
            Some(at) if removes => drop(items.remove(at)),
            Some(at) => put(&mut items[at], rest, value)?,
            None => {
                let (name, count) = (shown(name), items.len());
                return Err(format!(
                    "`{name}` is no position in a list of {count}; the first is 0"
                ));
            }
        },
        single => {
            return Err(format!("{} has no part `{}`", shown(&single.to_string()), shown(name)));
        }
    }
    Ok(())
}
