//! Keys that follow from the number of rows: length of the run, learning rate and evaluations.

use fleetune_shared::recipe::{Duration, HeldOut};

use super::draft::Draft;
use super::rows::Rows;
use crate::Failure;

/// Number of rows from which one epoch is enough.
const ONE_EPOCH_FROM: u64 = 10_000;
/// Fewest evaluations of a run that has that many steps.
const EVALUATIONS_MIN: u64 = 10;

/// Returns the rows of an optimizer step, a power of two. Little data gets more and smaller steps.
pub(super) fn rows_per_step(rows: u64) -> u64 {
    1 << (rows / 16).clamp(2, 16).ilog2()
}

/// Returns the steps between two evaluations: 1, 2 or 5 times a power of ten.
pub(super) fn eval_steps(steps: u64) -> u64 {
    let most = (steps / EVALUATIONS_MIN).max(1);
    let unit = 10_u64.pow(most.ilog10());
    [5, 2].into_iter().map(|times| times * unit).find(|it| *it <= most).unwrap_or(unit)
}

pub(super) fn describe(draft: &mut Draft, rows: &Rows) -> Result<(), Failure> {
    let epochs = if rows.trained < ONE_EPOCH_FROM { 3 } else { 1 };
    let proposes_epochs = !draft.is_given(&["max_steps"]);
    if proposes_epochs {
        draft.put("num_train_epochs", epochs, "");
    }
    let recipe = draft.recipe()?;
    // The default is a product, such as 0.00020000000000000004.
    let rate = (recipe.schedule.learning_rate * 1e9).round() / 1e9;
    draft.put("learning_rate", rate, "the first key to vary");
    draft.put("lr_scheduler_type", "cosine", "");
    if !draft.is_given(&["warmup_steps"]) {
        draft.put("warmup_ratio", 0.05, "");
    }
    let steps = match recipe.duration {
        Duration::Steps(steps) => steps,
        Duration::Epochs(epochs) => {
            let step = recipe.batching.micro_batch * recipe.batching.accumulation;
            (rows.trained.div_ceil(step as u64) as f64 * epochs).ceil() as u64
        }
    };
    if proposes_epochs {
        let about = if rows.is_counted { "about" } else { "more than" };
        draft.put("num_train_epochs", epochs, &format!("{about} {steps} steps"));
    }
    if recipe.data.held_out != HeldOut::None {
        draft.put("eval_steps", eval_steps(steps), "steps between points of the held-out curve");
        draft.put("load_best_model_at_end", true, "keep the weights with the best held-out loss");
    }
    Ok(())
}
