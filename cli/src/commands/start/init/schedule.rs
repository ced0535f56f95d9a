//! Keys that follow from the number of rows: length of the run, learning rate and evaluations.

use fleetune_shared::recipe::{Duration, HeldOut};
use fleetune_shared::{Device, ModelSpec};

use super::draft::Draft;
use super::rows::Rows;
use crate::Failure;
use crate::output::quantity;

/// Number of rows from which one epoch is enough.
const ONE_EPOCH_FROM: u64 = 10_000;
/// Fewest steps for rows that teach little: a label has only a token or two, and a reward is one number.
const STEPS_MIN: u64 = 100;
/// Most epochs to get these steps for labels.
const LABEL_EPOCHS_MAX: u64 = 10;
/// Factor on an adapter's default rate in RL, which is made for thousands of steps.
const ONLINE_RATE_FACTOR: f64 = 2.0;
/// Hidden size below which an adapter's learning rate rises in proportion, and its limit.
/// At the default rate, distilgpt2 gives mostly empty answers after 160 chats.
const WIDE: usize = 3072;
const RATE_FACTOR_MAX: usize = 5;

/// Returns the factor by which steps are more frequent than usual.
pub(super) fn pace(rows: &Rows) -> u64 {
    if rows.classes.is_some() { 2 } else { 1 }
}

/// Returns the rows of an optimizer step, a power of two. Little data gets more and smaller steps.
pub(super) fn rows_per_step(rows: u64) -> u64 {
    1 << (rows / 16).clamp(2, 16).ilog2()
}

/// Adds the length of the run, its learning rate and its evaluations. A decoding
/// pass costs `answer_factor` times its usual share of the training. Returns the number of steps.
pub(super) fn describe(
    draft: &mut Draft,
    rows: &Rows,
    model: &ModelSpec,
    device: Device,
    answer_factor: f64,
) -> Result<u64, Failure> {
    let before = draft.recipe()?;
    let rows_per_step = (before.batching.micro_batch * before.batching.accumulation) as u64;
    let generation = before.objective.online().map(|online| online.generation);
    let uses_of_row = generation.map_or(1, |it| (it.group * it.iterations) as u64);
    let epoch_steps = (rows.trained * uses_of_row).div_ceil(rows_per_step).max(1);
    let mut epochs = if rows.trained < ONE_EPOCH_FROM { 3 } else { 1 };
    let mut rate = before.schedule.learning_rate;
    if generation.is_some() {
        epochs = STEPS_MIN.div_ceil(epoch_steps).min(epochs);
    } else if rows.classes.is_some() {
        epochs = STEPS_MIN.div_ceil(epoch_steps).clamp(epochs, LABEL_EPOCHS_MAX);
    }
    if before.method.makes_adapter() {
        rate *= generation.map_or(1.0, |_| ONLINE_RATE_FACTOR);
        rate *= (WIDE / model.hidden_size).clamp(1, RATE_FACTOR_MAX) as f64;
    }
    let proposes_epochs = !draft.is_given(&["max_steps"]);
    if proposes_epochs {
        draft.put("num_train_epochs", epochs, "");
    }
    let recipe = draft.recipe()?;
    // The default is a product, such as 0.00020000000000000004.
    let rate = (rate * 1e9).round() / 1e9;
    draft.put("learning_rate", rate, "the first key to vary");
    draft.put("lr_scheduler_type", "cosine", "");
    if !draft.is_given(&["warmup_steps"]) {
        draft.put("warmup_ratio", 0.05, "");
    }
    let steps = match recipe.duration {
        Duration::Steps(steps) => steps,
        Duration::Epochs(epochs) => (epoch_steps as f64 * epochs).ceil() as u64,
    };
    if proposes_epochs {
        let about = if rows.is_counted { "about" } else { "more than" };
        draft.put("num_train_epochs", epochs, &format!("{about} {}", quantity(steps, "step")));
    }
    if recipe.data.held_out != HeldOut::None {
        let interval = rows.validation.interval(&recipe, device, answer_factor, steps);
        let evaluations = quantity(steps.div_ceil(interval), "evaluation");
        draft.put("eval_steps", interval, &format!("about {evaluations}"));
    }
    Ok(steps)
}
