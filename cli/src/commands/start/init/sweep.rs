//! The `sweep` section of `init --sweep`: a small search of the learning rate.

use fleetune_scheduler::sweep::check::check;
use fleetune_shared::recipe::SweepFile;
use serde_json::{Value, json};

use super::draft::Draft;
use super::fit::Fitted;
use super::rows::Rows;
use crate::Failure;

/// Factor between neighbouring rates of the grid.
const STEP: f64 = 3.0;
/// Factor from the method's cautious default to the middle of the grid. LoRA's 2e-4 gives 1e-4 to
/// 9e-4, where nearly all curves of tinker-cookbook's `sft_sweep.md` have their best rate.
const MIDDLE: f64 = 1.5;
/// Least and most draws from a range.
const TRIALS_MIN: u64 = 4;
const TRIALS_MAX: u64 = 8;
/// Factor from the recipe's learning rate to each end of the range of the most draws. Fewer draws keep their
/// distance, and so cover less: four would often miss the best rate in the whole range.
const REACH: f64 = 10.0;
/// Part of a run after which only the best trial continues: the first of the usual three epochs.
const RUNG: f64 = 0.333;

const ONE_CONTINUES: &str =
    "After a third of the steps, only the best trial continues, on all idle GPUs.";

/// Adds a sweep around a learning rate: a grid if it `grows`, else the most draws from a range.
pub(super) fn describe(draft: &mut Draft, rate: f64, grows: bool) {
    if grows {
        describe_grid(draft, rate);
    } else {
        draft.put("sweep", range(rate, TRIALS_MAX), "");
    }
}

/// Sizes the sweep for a `fitted` recipe. Returns a sentence if only one trial runs to its end.
pub(super) fn complete(
    draft: &mut Draft,
    grows: bool,
    fitted: &Fitted,
    rows: &Rows,
) -> Result<Option<&'static str>, Failure> {
    let recipe = draft.recipe()?;
    let rate = recipe.schedule.learning_rate;
    describe(draft, rate, grows);
    // A search of further keys needs all its trials.
    if !grows && draft.written()?.sweep.is_some_and(|it| it.parameters.len() == 1) {
        let for_gpus = (fitted.gpus_at_once as u64).clamp(TRIALS_MIN, TRIALS_MAX);
        draft.put("sweep", range(rate, for_gpus), "");
        let trials = draft.written()?.sweep.and_then(|it| it.max_trials).unwrap_or(for_gpus);
        draft.put("sweep", range(rate, trials), "");
        // Unless the GPUs of the losers join the winner, stopping them ends the sweep no sooner. Labels are learned
        // suddenly, after a time of answering with one class, so an early rank says little.
        if recipe.trains_with_workers()
            && fitted.would_gain()
            && rows.classes.is_none()
            && let Some(pruned) = with_rung(draft, range(rate, trials))?
        {
            *draft = pruned;
        }
    }
    let keys = draft.written()?;
    check(&keys).map_err(|error| Failure::new("recipe", error.to_string()))?;
    let has_one_winner = |it: &SweepFile| {
        it.rungs.as_deref() == Some(&[RUNG]) && it.reduction_factor >= it.max_trials
    };
    Ok(keys.sweep.filter(has_one_winner).map(|_| ONE_CONTINUES))
}

/// Returns a draft whose `sweep` continues one trial after [`RUNG`]; `None` if the user's keys rule that out.
fn with_rung(draft: &Draft, mut sweep: Value) -> Result<Option<Draft>, Failure> {
    sweep["strategy"] = json!("asha");
    sweep["rungs"] = json!([RUNG]);
    sweep["reduction_factor"] = sweep["max_trials"].clone();
    let mut pruned = draft.clone();
    pruned.put("sweep", sweep, "");
    let keys = pruned.written()?;
    let has_rung = keys.sweep.as_ref().is_some_and(|it| it.rungs.is_some());
    Ok((has_rung && check(&keys).is_ok()).then_some(pruned))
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

fn range(rate: f64, trials: u64) -> Value {
    let reach = REACH.powf(trials.clamp(1, TRIALS_MAX) as f64 / TRIALS_MAX as f64);
    let [min, max] = [rate / reach, rate * reach].map(rounded);
    json!({
        "strategy": "random",
        "stratified": true,
        "max_trials": trials,
        "parameters": {"learning_rate": {"min": min, "max": max, "distribution": "log_uniform"}},
    })
}
