//! The note for a run that tokenises a large data set, and trains on under a tenth of it.

use fleetune_data::Dataset;
use fleetune_shared::recipe::{Duration, HeldOut};
use fleetune_shared::{Notice, Recipe};

use crate::Result;

/// Most rows of a data set that is not large. They are tokenised within seconds.
const SMALL_ROWS_MAX: u64 = 10_000;
/// Ratio of all rows to the needed ones, beyond which the note is given.
const RATIO_MAX: u64 = 10;
/// Multiple to which a suggested number is rounded up, so that a few dropped rows do not matter.
const SUGGESTED_STEP: u64 = 1_000;

/// Returns the note before the rows are tokenised. `has_more_rows` tells whether the files have
/// more rows than a number. Packed steps need [`after_packing`].
pub(crate) fn before_loading(
    recipe: &Recipe,
    has_more_rows: impl FnOnce(u64) -> Result<bool>,
) -> Result<Option<Notice>> {
    let needed = match recipe.duration {
        _ if !can_be_limited(recipe) => return Ok(None),
        Duration::Steps(_) if recipe.data.packing.0.is_some() => return Ok(None),
        Duration::Steps(steps) => Some(with_held_out(recipe, sequences_of(recipe, steps))),
        Duration::Epochs(epochs) if epochs * (RATIO_MAX as f64) < 1.0 => None,
        Duration::Epochs(_) => return Ok(None),
    };
    Ok(has_more_rows(rows_max(needed.unwrap_or(0)))?.then(|| notice(recipe, needed)))
}

/// Returns the note of a run with `max_steps` whose sequences are packed from `rows`. Only their
/// tokens show how many rows a step takes.
pub(crate) fn after_packing(recipe: &Recipe, rows: &Dataset) -> Option<Notice> {
    let (Duration::Steps(steps), Some(_)) = (recipe.duration, recipe.data.packing.0) else {
        return None;
    };
    let trained = rows.stats.rows;
    let used = sequences_of(recipe, steps).saturating_mul(trained).div_ceil(rows.len() as u64);
    let (needed, all) = (with_held_out(recipe, used), with_held_out(recipe, trained));
    (can_be_limited(recipe) && all > rows_max(needed)).then(|| notice(recipe, Some(needed)))
}

/// Returns whether the run trains on rows of files, and its user has not limited them.
fn can_be_limited(recipe: &Recipe) -> bool {
    recipe.kind().trains() && !recipe.kind().is_scripted() && recipe.data.rows_max.is_none()
}

/// Returns the most rows of a data set that gets no note.
fn rows_max(needed: u64) -> u64 {
    needed.saturating_mul(RATIO_MAX).max(SMALL_ROWS_MAX)
}

/// Returns the most sequences or prompts that so many optimizer steps take.
fn sequences_of(recipe: &Recipe, steps: u64) -> u64 {
    let (draws, each) = match recipe.objective.online().map(|online| &online.generation) {
        Some(generation) => (
            steps.div_ceil(generation.steps()),
            generation.prompts() * (1 + generation.resample_rounds),
        ),
        None => (steps, recipe.batching.micro_batch * recipe.batching.accumulation),
    };
    draws.saturating_mul(each as u64)
}

/// Returns the rows of which `test_split_size` leaves `trained`.
fn with_held_out(recipe: &Recipe, trained: u64) -> u64 {
    match recipe.data.held_out {
        HeldOut::None | HeldOut::Sets(_) => trained,
        HeldOut::Part(part) => (trained as f64 / (1.0 - part)).ceil() as u64,
        HeldOut::Rows(rows) => trained.saturating_add(rows),
    }
}

/// Words the note. `needed` is `None` for a run whose length is a part of an epoch.
fn notice(recipe: &Recipe, needed: Option<u64>) -> Notice {
    let count =
        needed.map_or_else(|| "N".into(), |it| it.next_multiple_of(SUGGESTED_STEP).to_string());
    // `max_samples` would drop the later sets, or cut their mixture after all rows are tokenised.
    let limit = if recipe.data.paths.len() > 1 || recipe.data.mixing.is_some() {
        format!(
            "slice each data set, as in `NAME#train[:{count}]` (`max_samples` limits only their total)"
        )
    } else {
        format!("set `max_samples: {count}`")
    };
    let epochs = if needed.is_none() { " and raise `num_train_epochs` to match" } else { "" };
    Notice::note(format!(
        "the run trains on under a tenth of its rows, but tokenises all of them; to start sooner, \
         {limit}{epochs}; that takes the first rows, so shuffle a sorted file first"
    ))
}
