//! Link from an error about a recipe key to that key's entry in the manual.
//!
//! The key is found in the message, because errors of types and of sweeps have no field for it.

use fleetune_shared::recipe::keys::Key;

use crate::Failure;
use crate::failure::{ALL_KEYS_HINT, MISSING_KEY_HINT, VALUES_HINT};

/// Adds the link to a recipe error, unless the error has a more specific hint.
pub(crate) fn added_to(failure: Failure) -> Failure {
    let Failure::Error(report) = &failure else { return failure };
    let is_general = match report.hint.as_deref() {
        Some(hint) => [ALL_KEYS_HINT, MISSING_KEY_HINT, VALUES_HINT].contains(&hint),
        None => report.message.contains("recipe: "),
    };
    if !is_general {
        return failure;
    }
    match first_key(&report.message) {
        Some(key) => failure.hint(format!("`fleetune docs recipe-keys#{key}` describes the key")),
        None if report.hint.is_some() => {
            failure.hint("`fleetune docs recipe-keys` lists every key")
        }
        None => failure,
    }
}

/// Returns the first key that a message quotes. A part such as `labels.0` stands for its key.
fn first_key(message: &str) -> Option<&'static str> {
    let parts = message.split('`');
    let quotes = parts.clone().zip(parts.skip(1)).step_by(2);
    quotes
        .filter(|(before, _)| !before.ends_with("stage "))
        .find_map(|(_, path)| Some(Key::spelled(path.split(['.', '[', ':']).next()?)?.name()))
}

#[cfg(test)]
mod tests {
    use fleetune_shared::Recipe;

    use super::*;

    fn hint(failure: Failure) -> String {
        let Failure::Error(report) = added_to(failure) else { panic!("no error") };
        report.hint.unwrap_or_default()
    }

    #[test]
    fn an_error_links_the_entry_of_its_key() {
        for (keys, topic) in [
            ("r: 0", "recipe-keys#r"),
            ("r: abc", "recipe-keys#r"),
            ("max_stepz: 5", "recipe-keys#max_steps"),
            ("lr_scheduler_type: warmup_stable_decay", "recipe-keys#lr_scheduler_kwargs"),
            ("qqqqqqqqqq: 1", "recipe-keys"),
        ] {
            let text = format!("model_name_or_path: m\ndataset_name: d\n{keys}");
            let hint = hint(Recipe::read(&text).unwrap_err().into());
            assert!(hint.starts_with(&format!("`fleetune docs {topic}`")), "{keys}: {hint}");
        }
        assert_eq!(first_key("stage `sweep`: recipe: `r` is 0"), Some("r"));
    }

    #[test]
    fn other_hints_and_errors_stay() {
        assert_eq!(hint(Failure::new("recipe", "recipe: `r` is 0").hint("own")), "own");
        assert_eq!(hint(Failure::new("input", "line 3 has no column `name`")), "");
    }
}
