//! Keys that set the length of a trial.

use fleetune_shared::recipe::RecipeKeys;

/// Keys of a recipe that state the length of training.
pub const LENGTH_KEYS: [&str; 3] = ["num_train_epochs", "max_steps", "total_episodes"];

/// Returns the keys by which the trials of a sweep may get different amounts of training.
pub(super) fn varied_lengths(file: &RecipeKeys) -> Vec<&'static str> {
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
        file.varies(key) && listed.is_none_or(|values| values.len() != 1)
    });
    keys
}
