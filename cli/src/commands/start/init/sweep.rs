//! The `sweep` section of `init --sweep`: a small search of the learning rate.

use fleetune_scheduler::sweep::check::check;
use fleetune_shared::recipe::SweepStrategy;
use serde_json::{Value, json};

use super::draft::Draft;
use crate::Failure;

/// Factor between neighbouring rates of the grid.
const STEP: f64 = 3.0;
/// Factor from the method's cautious default to the middle of the grid. LoRA's 2e-4 gives 1e-4 to
/// 9e-4, where nearly all curves of tinker-cookbook's `sft_sweep.md` have their best rate.
const MIDDLE: f64 = 1.5;
/// Least and most draws from a range.
const TRIALS_MIN: usize = 4;
const TRIALS_MAX: usize = 8;
/// Factor from the recipe's learning rate to each end of the range.
const REACH: f64 = 10.0;
/// Part of a run after which only the best trial continues: the first of the usual three epochs.
const RUNG: f64 = 0.333;

/// Adds a sweep whose trials all run to their end, around a learning rate: a grid if it `grows`, else a draw from
/// a range for each of so many `gpus`.
pub(super) fn describe(draft: &mut Draft, rate: f64, grows: bool, gpus: usize) {
    if grows {
        describe_grid(draft, rate);
    } else {
        draft.put("sweep", range(rate, gpus, false), "");
    }
}

/// Replaces that sweep by the one for a fitted recipe. Losers stop early if their GPUs can join the winner;
/// otherwise that would end the sweep no sooner. Returns a sentence that says so.
pub(super) fn complete(
    draft: &mut Draft,
    grows: bool,
    gpus: usize,
) -> Result<Option<&'static str>, Failure> {
    let recipe = draft.recipe()?;
    let rate = recipe.schedule.learning_rate;
    describe(draft, rate, grows, gpus);
    let keys = draft.written()?;
    check(&keys).map_err(|error| Failure::new("recipe", error.to_string()))?;
    let is_own = keys
        .sweep
        .is_some_and(|it| it.strategy == Some(SweepStrategy::Random) && it.parameters.len() == 1);
    if !is_own || !recipe.trains_with_workers() || gpus < 2 {
        return Ok(None);
    }
    let mut pruned = draft.clone();
    pruned.put("sweep", range(rate, gpus, true), "");
    // The user's keys may rule it out, such as `sweep.strategy=random`.
    if check(&pruned.written()?).is_err() {
        return Ok(None);
    }
    *draft = pruned;
    Ok(Some("After a third of the steps, only the best trial continues, on all idle GPUs."))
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

fn range(rate: f64, gpus: usize, stops_losers: bool) -> Value {
    let [min, max] = [rate / REACH, rate * REACH].map(|it| (it * 1e12).round() / 1e12);
    let trials = gpus.clamp(TRIALS_MIN, TRIALS_MAX);
    let mut sweep = json!({
        "strategy": "random",
        "stratified": true,
        "max_trials": trials,
        "parameters": {"learning_rate": {"min": min, "max": max, "distribution": "log_uniform"}},
    });
    if stops_losers {
        sweep["strategy"] = json!("asha");
        sweep["rungs"] = json!([RUNG]);
        sweep["reduction_factor"] = json!(trials);
    }
    sweep
}
