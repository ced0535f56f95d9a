//! Prompts of a run, by which a client finds those that a registered version has learned.

use std::collections::HashSet;

use fleetune_data::encoding::prompt_id::PromptId;
use fleetune_data::sets::overlap::trained_ids;
use fleetune_model::spec_of;
use fleetune_shared::TrainOrder;
use fleetune_shared::recipe::settings::tools::HasTools;

use super::notes::Notes;
use crate::Result;
use crate::setup::{fitted_recipe, format};
use crate::tasks::job_files::prompts_of_tasks;

/// Reads all rows and tasks of a run as its trainer does, and returns their prompts and images.
///
/// # Errors
/// If the recipe does not fit the model, or a row is unusable.
pub fn prompts_of_run(order: &TrainOrder) -> Result<HashSet<PromptId>> {
    let (spec, mut notes) = (spec_of(&order.model)?, Notes::default());
    let recipe = fitted_recipe(order, &spec, None, &mut notes)?;
    let has_tools = recipe.tools().is_some();
    // A prompt depends on whether the run has tools, but not on their schemas.
    let inherited = |order: &TrainOrder| {
        format::inherited(order)
            .map(|found| found.map(|it| if has_tools { it.with_tools(&[]) } else { it }))
    };
    let (format, data) =
        format::with_all_rows(order, (&recipe, &spec), inherited, None, None, &mut notes)?;
    let mut all = HashSet::new();
    for rows in data.training_rows().into_iter().chain(data.held_out_rows()) {
        all.extend(trained_ids(rows));
    }
    if let (Some(path), Some(format)) = (&order.data.tasks, &format) {
        all.extend(prompts_of_tasks(path, &recipe, format)?);
    }
    Ok(all)
}
