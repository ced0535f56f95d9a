//! The `sweep` section of `init --sweep`: a small search of the learning rate.

use serde_json::json;

use super::draft::Draft;

const TRIALS: u64 = 8;
/// Factor from the recipe's learning rate to each end of the range.
const REACH: f64 = 10.0;

/// Adds a sweep around a learning rate.
pub(super) fn describe(draft: &mut Draft, rate: f64) {
    let [min, max] = [rate / REACH, rate * REACH].map(|it| (it * 1e12).round() / 1e12);
    let sweep = json!({
        "strategy": "random",
        "stratified": true,
        "max_trials": TRIALS,
        "parameters": {"learning_rate": {"min": min, "max": max, "distribution": "log_uniform"}},
    });
    draft.put("sweep", sweep, "");
}
