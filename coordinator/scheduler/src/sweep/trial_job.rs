//! The job of a trial, for all strategies.

use fleetune_shared::{JobSpec, Recipe, SweepInputs, SweepSpec, Work};

use super::search::Search;
use super::{display_values, recipe};
use crate::state::{TrialRung, Values};

/// Returns the recipe and the inputs of trial `number`, after the checks of a submitted job.
pub(super) fn fitted<'a>(
    sweep: &'a SweepSpec,
    number: u64,
    values: &Values,
) -> Result<(Recipe, &'a SweepInputs), String> {
    let inputs = sweep.inputs_of(values).ok_or("no input files were uploaded for it")?;
    // The template is uploaded with the model.
    let file = fleetune_shared::recipe::RecipeFile {
        chat_template_path: None,
        name: Some(sweep.name.clone()),
        ..sweep.recipe.clone()
    };
    let mut keys = values.clone();
    keys.remove("chat_template_path");
    let recipe = recipe(&file, number, &keys).map_err(|error| error.to_string())?;
    recipe.check_received().map_err(|error| error.to_string())?;
    let recipe = recipe.with_default_dtype(&inputs.model, sweep.dtype_for.unwrap_or_default());
    let recipe = recipe.map_err(|error| error.to_string())?;
    if !recipe.is_estimable(&inputs.model) {
        return Err("it needs more memory than any GPU has".into());
    }
    Ok((recipe, inputs))
}

/// Returns the job of trial `number` with these values, or why its recipe is invalid.
pub(super) fn spec(sweep: &SweepSpec, number: u64, values: &Values) -> Result<JobSpec, String> {
    let (recipe, inputs) = fitted(sweep, number, values)?;
    let (name, priority) = (recipe.name.clone(), recipe.priority);
    let work = Work::Train { recipe: Box::new(recipe) };
    Ok(JobSpec {
        name,
        priority,
        user: sweep.user.clone(),
        sweep: Some(sweep.name.clone()),
        sweep_keys: display_values(values),
        estimates: fleetune_estimate::estimate_work(&work, &inputs.model),
        work,
        inputs: inputs.files.clone(),
        model: inputs.model.clone(),
    })
}

/// Returns where a trial that runs to a rung pauses.
pub(super) fn target_rung(search: &Search, rung: usize) -> TrialRung {
    let pause_at = search.rungs.get(rung).copied().filter(|part| *part < 1.0);
    TrialRung { rung: rung as u32, pause_at }
}
