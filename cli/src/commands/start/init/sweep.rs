//! The `sweep` section of `init --sweep`: a small search of the learning rate.

use serde_json::json;

use super::draft::Draft;

/// Factor between neighbouring rates of the grid.
const STEP: f64 = 3.0;
/// Factor from the method's cautious default to the middle of the grid. LoRA's 2e-4 gives 1e-4 to
/// 9e-4, where nearly all curves of tinker-cookbook's `sft_sweep.md` have their best rate.
const MIDDLE: f64 = 1.5;
/// Number of draws from a range.
const TRIALS: u64 = 8;
/// Factor from the recipe's learning rate to each end of the range.
const REACH: f64 = 10.0;

/// Adds a sweep around a learning rate: a grid if it `grows`, else draws from a range.
pub(super) fn describe(draft: &mut Draft, rate: f64, grows: bool) {
    if grows {
        describe_grid(draft, rate);
    } else {
        describe_range(draft, rate);
    }
}

fn describe_grid(draft: &mut Draft, rate: f64) {
    let middle = if draft.is_given(&["learning_rate"]) { rate } else { rate * MIDDLE };
    let rates = [middle / STEP, middle, middle * STEP].map(rounded);
    draft.put("sweep", json!({"parameters": {"learning_rate": rates}}), "");
    draft.put("sweep_grow", true, "adds rates while the lowest or highest wins");
}

/// Rounds to four digits.
fn rounded(rate: f64) -> f64 {
    format!("{rate:.3e}").parse().unwrap_or(rate)
}

fn describe_range(draft: &mut Draft, rate: f64) {
    let [min, max] = [rate / REACH, rate * REACH].map(|it| (it * 1e12).round() / 1e12);
    let sweep = json!({
        "strategy": "random",
        "stratified": true,
        "max_trials": TRIALS,
        "parameters": {"learning_rate": {"min": min, "max": max, "distribution": "log_uniform"}},
    });
    draft.put("sweep", sweep, "");
}
