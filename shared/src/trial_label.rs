//! The name of a trial or a configuration in legends and lists.

use fleetune_spec::recipe::keys::{Fact, Key};

/// Names a trial by its values, as in `pythia-70m max_samples=96 seed=1`. A model or a file speaks for
/// itself, so it has no key and no folder. It comes first, and the seed last.
pub fn trial_label(values: impl IntoIterator<Item = (impl AsRef<str>, impl AsRef<str>)>) -> String {
    let mut parts = Vec::new();
    for (key, value) in values {
        let (key, value) = (key.as_ref(), value.as_ref());
        let is_path = Key::named(key).is_some_and(|it| it.has(Fact::Path));
        let name = value.rsplit('/').find(|part| !part.is_empty()).filter(|_| is_path);
        match name.filter(|_| !value.starts_with('[') && value != "null") {
            Some(name) => parts.push((0, name.to_owned())),
            None => parts.push((if key == "seed" { 2 } else { 1 }, format!("{key}={value}"))),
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
}
