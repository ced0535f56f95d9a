//! Searches over the length of training.
//!
//! A rung is a fraction of each trial's own run. With 3 and 27 epochs, the rung at a ninth compares
//! a third of an epoch with three epochs. The longer trial is then ahead, even if it ends worse.

use fleetune_shared::recipe::{RecipeKeys, SweepStrategy};

use super::SweepError;
use super::effect::idle_keys;
use super::length_keys::varied_lengths;
use super::search::Search;

/// Returns the keys by which the trials of a search reach a rung after different amounts of training.
pub(super) fn uneven_keys(file: &RecipeKeys, search: &Search) -> Vec<&'static str> {
    let halves = matches!(search.strategy, SweepStrategy::Asha | SweepStrategy::Hyperband);
    if !halves || search.rungs.len() < 2 {
        return Vec::new();
    }
    let mut keys = varied_lengths(file);
    keys.retain(|key| !idle_keys(file).contains(key));
    keys
}

/// Refuses a search with [`uneven_keys`].
pub(super) fn check_lengths(file: &RecipeKeys, search: &Search) -> Result<(), SweepError> {
    uneven_keys(file, search).first().map_or(Ok(()), |key| {
        Err(SweepError::Values {
            key: (*key).into(),
            found: "sets the length of a trial, so pruning would favour long trials".into(),
            expected: "`strategy: random` or `grid`, which compare all trials at their ends",
        })
    })
}

/// Returns a warning if a stored search has [`uneven_keys`].
pub(super) fn length_warning(file: &RecipeKeys, search: &Search) -> Option<String> {
    let key = *uneven_keys(file, search).first()?;
    Some(format!(
        "`{key}` sets the length of a trial, so each rung compares different amounts of training, \
         and pruning favours long trials; `strategy: random` compares all trials at their ends"
    ))
}

#[cfg(test)]
mod tests {
    use super::super::check::check;
    use super::*;

    #[test]
    fn only_rungs_after_different_amounts_of_training_are_refused() {
        let epochs = "parameters: {epochs: [3, 8, 27]}";
        let rows = "strategy: asha, parameters: {max_samples: [10, 100]}";
        let sets = "strategy: asha, parameters: {dataset_name: [a, b]}";
        let batches = "strategy: asha, parameters: {gradient_accumulation_steps: [1, 8]}";
        let tied = "sweep_tied_keys: {max_steps: {follows: r, factor: 2}}";
        for (keys, sweep, expected) in [
            ("", &*format!("strategy: asha, {epochs}"), Some("num_train_epochs")),
            ("", &format!("strategy: hyperband, {epochs}"), Some("num_train_epochs")),
            ("", "parameters: {max_steps: {min: 10, max: 90}}", None),
            ("", rows, Some("max_samples")),
            (tied, "strategy: asha, parameters: {r: [4, 8]}", Some("max_steps")),
            ("", epochs, None),
            ("", &format!("strategy: random, {epochs}"), None),
            ("", &format!("strategy: asha, min_resource: 1, {epochs}"), None),
            ("", "strategy: asha, parameters: {epochs: [3], r: [4, 8]}", None),
            ("max_steps: 9", &format!("strategy: asha, {epochs}"), None),
            ("max_steps: 9", rows, None),
            ("", sets, Some("dataset_name")),
            ("max_steps: 9", sets, None),
            ("max_steps: 9", batches, Some("gradient_accumulation_steps")),
            ("", batches, None),
        ] {
            let data = "model_name_or_path: m\ndataset_name: d\neval_dataset: e";
            let file = RecipeKeys::read(&format!("{data}\n{keys}\nsweep: {{{sweep}}}")).unwrap();
            assert!(Search::of_keys(&file).is_ok(), "{sweep}");
            let error = check(&file).err().map(|error| error.to_string());
            let key = error.as_ref().and_then(|it| it.split('`').nth(1));
            assert_eq!(key, expected, "{keys}; {sweep}");
        }
    }

    #[test]
    fn a_range_of_epochs_is_searched_at_random_unless_it_was_stored_with_pruning() {
        let strategy = |keys: &str| {
            let sweep = "sweep: {parameters: {num_train_epochs: {min: 1, max: 9}}}";
            let text = format!("model_name_or_path: m\ndataset_name: d\n{keys}\n{sweep}");
            Search::of_keys(&RecipeKeys::read(&text).unwrap()).unwrap().strategy
        };
        assert_eq!(strategy(""), SweepStrategy::Random);
        assert_eq!(strategy("defaults_edition: 1"), SweepStrategy::Asha);
    }
}
