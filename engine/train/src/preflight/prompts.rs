//! Prompts of a run, by which a client finds those that a registered version has learned.

use std::collections::HashSet;
use std::path::Path;

use fleetune_data::ModelFormat;
use fleetune_data::encoding::prompt_id::PromptId;
use fleetune_data::sets::overlap::RowIds;
use fleetune_model::spec_of;
use fleetune_shared::recipe::settings::tools::HasTools;
use fleetune_shared::{Recipe, TrainOrder};

use super::notes::Notes;
use crate::Result;
use crate::generation::Rows;
use crate::setup::{TrainingData, fitted_recipe, format};
use crate::tasks::job_files::prompts_of_tasks;

/// Reads all rows and tasks of a run as its trainer does, and returns their prompts and images, and the
/// marks by which an earlier stage would have recorded them as held out.
///
/// # Errors
/// If the recipe does not fit the model, or a row is unusable.
pub fn prompts_of_run(order: &TrainOrder) -> Result<HashSet<PromptId>> {
    let (recipe, format, data) = read_all(order)?;
    let mut all = HashSet::new();
    for rows in data.training_rows().into_iter().chain(data.held_out_rows()) {
        all.extend(RowIds::of_loaded(rows).all());
    }
    let marks = Vec::from_iter(all.iter().copied().map(PromptId::held_out));
    all.extend(marks);
    if let (Some(path), Some(format)) = (&order.data.tasks, &format) {
        all.extend(prompts_of_tasks(path, &recipe, format)?);
    }
    Ok(all)
}

/// Writes the outline of a run of `task: generate` into `folder`, with all of its prompts.
///
/// # Errors
/// As [`prompts_of_run`], and if the file cannot be written.
pub fn write_whole_outline(order: &TrainOrder, folder: &Path) -> Result<()> {
    let (recipe, format, data) = read_all(order)?;
    Rows::new(&recipe, format.as_ref(), &data, None)?.write_outline(folder, false)
}

fn read_all(order: &TrainOrder) -> Result<(Recipe, Option<ModelFormat>, TrainingData)> {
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
    Ok((recipe, format, data))
}
