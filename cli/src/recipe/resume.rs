//! Check of a recipe that is to continue from the checkpoint of a job.

use std::path::Path;

use fleetune_shared::BlobHash;
use fleetune_shared::recipe::RecipeFile;
use fleetune_shared::view::JobView;
use fleetune_train::checkpoint::State;

use super::resolved::ResolvedRecipe;
use crate::Failure;

/// Returns the recipe with the data type of `job`, or an error that names a key which must not
/// change. Only the trainer can compare the model and the rows.
pub(crate) fn resuming(planned: ResolvedRecipe, job: &JobView) -> Result<ResolvedRecipe, Failure> {
    let id = job.id;
    let begun: RecipeFile = serde_json::from_str(&job.recipe_json).map_err(|error| {
        Failure::new("invalid", format!("job {id} has no recipe that can be resumed: {error}"))
    })?;
    let planned = planned.resuming(&begun)?;
    let spec = planned.job(Vec::new())?;
    let state = |recipe: &RecipeFile| State::new(recipe, 0, BlobHash([0; 32]), BlobHash([0; 32]));
    let now = state(spec.recipe().unwrap_or(&planned.recipe).file());
    now.check_resumable(&state(&begun), Path::new(&format!("of job {id}")))?;
    Ok(planned)
}
