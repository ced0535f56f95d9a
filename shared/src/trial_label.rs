//! The name of a trial or a configuration in legends and lists.

use std::collections::{BTreeMap, BTreeSet};

use fleetune_spec::recipe::keys::{Fact, Key};

/// The key in which the trials of one configuration differ.
pub const SEED: &str = "seed";

/// Iterates over the values that a trial shares with the other seeds of its configuration.
pub fn configuration<V>(values: &BTreeMap<String, V>) -> impl Iterator<Item = (&String, &V)> {
    values.iter().filter(|(key, _)| *key != SEED)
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
}
