//! The longest rows and the largest micro-batch that fit.

use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::{ByteSize, MemoryPlan, Recipe};

use super::change::prepared;
use crate::Sizer;
use crate::bisect::largest;
use crate::run_plan::RunPlan;

/// Returns the estimate of a recipe file in bytes, or `None` if the recipe is not valid.
fn need(sizer: &Sizer, file: RecipeKeys) -> Option<ByteSize> {
    Some(sizer.size(&prepared(sizer, file)?).total())
}

/// Returns the estimate of a recipe file whose micro-batches pass whole. In divided passes, any number of
/// rows would fit.
fn need_in_one_pass(sizer: &Sizer, file: RecipeKeys) -> Option<ByteSize> {
    let Sizer::Fleetune { model, device } = sizer else { return need(sizer, file) };
    let recipe = prepared(sizer, file)?;
    let activations = MemoryPlan::uniform(recipe.gradient_checkpointing);
    Some(RunPlan { activations, ..RunPlan::default() }.estimate(model, &recipe, *device).total())
}

/// Upper limit of the search for a length, if the model has none.
const LENGTH_MAX: u64 = 1 << 20;
/// Upper limit of the search for rows, which is also the limit of a recipe.
const ROWS_MAX: u64 = 65_536;
/// Lengths are multiples of this many tokens.
pub(super) const LENGTH_STEP: u64 = 64;

/// Returns the longest rows of a prepared recipe that fit `space`, in tokens: a multiple of 64, or
/// the model's limit. Generated answers keep their length, and prompts get the rest.
#[must_use]
pub fn longest_length(sizer: &Sizer, recipe: &Recipe, space: ByteSize) -> Option<u64> {
    let most = sizer.length_max().unwrap_or(LENGTH_MAX).min(LENGTH_MAX);
    let fits = |length| {
        let file = recipe.keys().clone();
        let file = RecipeKeys { max_length: Some(length), max_prompt_length: None, ..file };
        need(sizer, file).is_some_and(|need| need <= space)
    };
    if fits(most) {
        return Some(most);
    }
    let answer = recipe.objective.online().map_or(0, |it| it.generation.max_completion_length);
    let taken = answer as u64 / LENGTH_STEP;
    let length = |steps| (taken + steps) * LENGTH_STEP;
    largest((most / LENGTH_STEP).saturating_sub(taken), |steps| fits(length(steps))).map(length)
}

/// Returns the most rows per micro-batch of a prepared recipe that fit `space`. Online RL on a GPU also
/// runs with more rows, in several passes.
#[must_use]
pub fn most_rows(sizer: &Sizer, recipe: &Recipe, space: ByteSize) -> Option<u64> {
    let online = recipe.objective.online();
    // A step has whole groups of answers.
    let group = online
        .map_or(1, |online| (online.generation.group / online.algorithm.answers_per_row()) as u64);
    // Accumulated gradients take memory. For answers, a longer step would also enlarge the rollout.
    let kept = recipe.keys().gradient_accumulation_steps.filter(|_| online.is_none());
    let fits = |rows: u64| {
        let file = RecipeKeys {
            per_device_train_batch_size: Some(rows),
            gradient_accumulation_steps: (rows < group).then(|| group / rows).or(kept),
            generation_batch_size: None,
            steps_per_generation: None,
            ..recipe.keys().clone()
        };
        need_in_one_pass(sizer, file).is_some_and(|need| need <= space)
    };
    let groups = largest(ROWS_MAX / group, |groups| fits(groups * group));
    let part = || (1..group).rev().find(|rows| group.is_multiple_of(*rows) && fits(*rows));
    groups.map(|groups| groups * group).or_else(part)
}
