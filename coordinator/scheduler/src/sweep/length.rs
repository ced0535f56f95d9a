//! Searches over the length of training.
//!
//! A rung is a fraction of each trial's own run. With 3 and 27 epochs, the rung at a ninth compares
//! a third of an epoch with three epochs. The longer trial is then ahead, even if it ends worse.

use fleetune_shared::recipe::{RecipeKeys, SweepStrategy};

use super::effect::idle_keys;
use super::search::Search;

/// Keys of a recipe that state the length of training.
pub const LENGTH_KEYS: [&str; 3] = ["num_train_epochs", "max_steps", "total_episodes"];

/// Returns the keys by which the trials of a search reach a rung after different amounts of training.
pub(super) fn uneven_keys(file: &RecipeKeys, search: &Search) -> Vec<&'static str> {
    let halves = matches!(search.strategy, SweepStrategy::Asha | SweepStrategy::Hyperband);
    if !halves || search.rungs.len() < 2 {
        return Vec::new();
    }
    let mut keys = LENGTH_KEYS.to_vec();
    if file.max_steps.is_some_and(|steps| steps >= 0) {
        // These set the rows of a step.
        keys.extend(["per_device_train_batch_size", "gradient_accumulation_steps"]);
    } else if file.total_episodes.is_none() {
        // These set the rows of an epoch.
        keys.extend(["max_samples", "dataset_name"]);
    }
    keys.retain(|key| {
        let listed = file.swept(key).and_then(|values| values.choices());
        let has_one_value = listed.is_some_and(|values| values.len() == 1);
        file.varies(key) && !has_one_value && !idle_keys(file).contains(key)
    });
    keys
}

/// Returns a warning if a search has [`uneven_keys`].
pub(super) fn length_warning(file: &RecipeKeys, search: &Search) -> Option<String> {
    let key = *uneven_keys(file, search).first()?;
    Some(format!(
        "`{key}` sets the length of a trial, so each rung compares different amounts of training, \
         and pruning favours long trials; `strategy: random` compares all trials at their ends"
    ))
}

#[cfg(test)]
mod tests {
    use super::super::check::warnings;
    use super::*;

    #[test]
    fn only_rungs_after_different_amounts_of_training_get_a_warning() {
        let epochs = "parameters: {epochs: [3, 8, 27]}";
        let rows = "strategy: asha, parameters: {max_samples: [10, 100]}";
        let sets = "strategy: asha, parameters: {dataset_name: [a, b]}";
        let batches = "strategy: asha, parameters: {gradient_accumulation_steps: [1, 8]}";
        let tied = "sweep_tied_keys: {max_steps: {follows: r, factor: 2}}";
        for (keys, sweep, expected) in [
            ("", &*format!("strategy: asha, {epochs}"), Some("num_train_epochs")),
            ("", &format!("strategy: hyperband, {epochs}"), Some("num_train_epochs")),
            ("", "parameters: {max_steps: {min: 10, max: 90}}", Some("max_steps")),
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
            let warning = warnings(&file).into_iter().find(|it| it.contains("`strategy: random`"));
            let key = warning.as_ref().and_then(|it| it.split('`').nth(1));
            assert_eq!(key, expected, "{keys}; {sweep}");
        }
    }
}
