//! The name of a trial or a configuration in legends and lists.

use std::collections::{BTreeMap, BTreeSet};

use fleetune_spec::recipe::RecipeKeys;
use fleetune_spec::recipe::keys::{Fact, Key, Topic};
use fleetune_spec::recipe::secrets::public_text;
use serde_json::Value;

use crate::safe_text::{sanitize_line, shortened};

/// Characters of a changed key or value in messages and lists.
const CHARS_SHOWN: usize = 100;

/// The key in which the trials of one configuration differ.
pub const SEED: &str = "seed";

/// Iterates over the values that a trial shares with the other seeds of its configuration.
pub fn configuration<V>(values: &BTreeMap<String, V>) -> impl Iterator<Item = (&String, &V)> {
    values.iter().filter(|(key, _)| *key != SEED)
}

/// Returns whether a key tells runs apart in a list, and others may read it there.
#[must_use]
pub fn is_listed(key: &Key) -> bool {
    !matches!(key.topic(), Topic::Queue | Topic::Sweep) && !key.has(Fact::Secret)
}

/// Returns a changed key or its value as messages and lists show it.
#[must_use]
pub fn shown(text: &str) -> String {
    shortened(&sanitize_line(text), CHARS_SHOWN)
}

/// Returns the values that label a `copy` of a job: those of the `label` of the `original`, and its changes.
/// The copy can be another user's, so it gets no value with a secret, and no entry of rewards or scorers.
#[must_use]
pub fn label_of_copy(
    mut label: BTreeMap<String, String>,
    original: &RecipeKeys,
    copy: &RecipeKeys,
) -> BTreeMap<String, String> {
    let changed = copy.keys_written_differently(original);
    label.retain(|name, text| {
        !changed.contains(name.split('.').next().unwrap_or(name))
            && public_text(name, text) == *text
    });
    for key in Key::all().filter(|key| changed.contains(key.name()) && is_listed(key)) {
        let text = match copy.written(key).unwrap_or_default() {
            Value::String(text) => text,
            Value::Array(entries) if entries.iter().any(Value::is_object) => continue,
            other => other.to_string(),
        };
        label.insert(key.name().to_owned(), shown(&text));
    }
    label
}

/// Names a trial by its values, as in `pythia-70m max_samples=96 seed=1`. A model or a file speaks for
/// itself, so it has no key and no folder. It comes first, and the seed last.
pub fn trial_label(values: impl IntoIterator<Item = (impl AsRef<str>, impl AsRef<str>)>) -> String {
    label(values, |path| path.rsplit('/').find(|part| !part.is_empty()))
}

/// Names trials that stand side by side. Their files keep the folders if only these tell them apart, as in
/// `small/train.csv` and `large/train.csv`.
#[must_use]
pub fn trial_labels(trials: &[Vec<(String, String)>]) -> Vec<String> {
    let short = Vec::from_iter(trials.iter().map(|values| trial_label(values.clone())));
    let whole =
        Vec::from_iter(trials.iter().map(|values| label(values.clone(), |path| Some(path))));
    if BTreeSet::from_iter(&short).len() < BTreeSet::from_iter(&whole).len() {
        whole
    } else {
        short
    }
}

fn label(
    values: impl IntoIterator<Item = (impl AsRef<str>, impl AsRef<str>)>,
    name_of: fn(&str) -> Option<&str>,
) -> String {
    let mut parts = Vec::new();
    for (key, value) in values {
        let (key, value) = (key.as_ref(), value.as_ref());
        let is_path = Key::named(key).is_some_and(|it| it.has(Fact::Path));
        let name = name_of(value).filter(|_| is_path);
        match name.filter(|_| !value.starts_with('[') && value != "null") {
            Some(name) => parts.push((0, name.to_owned())),
            None => parts.push((if key == SEED { 2 } else { 1 }, format!("{key}={value}"))),
        }
    }
    parts.sort_by_key(|(place, _)| *place);
    Vec::from_iter(parts.into_iter().map(|(_, text)| text)).join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_model_comes_first_and_the_seed_last() {
        let values = [("seed", "1"), ("warmup_steps", "9"), ("model_name_or_path", "org/small/")];
        assert_eq!(trial_label(values), "small warmup_steps=9 seed=1");
    }

    #[test]
    fn files_of_one_name_keep_their_folders() {
        let labels = |paths: [&str; 2]| {
            trial_labels(&paths.map(|path| vec![("dataset_name".into(), path.into())]))
        };
        assert_eq!(labels(["a/t.csv", "b/t.csv"]), ["a/t.csv", "b/t.csv"]);
        assert_eq!(labels(["a/t.csv", "b/u.csv"]), ["t.csv", "u.csv"]);
    }

    #[test]
    fn a_copy_keeps_the_label_of_its_original_without_secrets() {
        let read =
            |keys| RecipeKeys::read(&format!("model_name_or_path: m\ndataset_name: d\n{keys}"));
        let [original, copy] =
            ["r: 4\nseed: 1", "r: 8\nseed: 1\nname: n"].map(|it| read(it).unwrap());
        let label = [("r", "4"), ("seed", "1"), ("rewards.0.http", "https://key@host")];
        let label = label.map(|(key, text)| (key.to_owned(), text.to_owned())).into();
        assert_eq!(trial_label(label_of_copy(label, &original, &copy)), "r=8 seed=1");
    }
}
