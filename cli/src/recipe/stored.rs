//! Recipes of earlier jobs, which keep the files that the coordinator stores.

use fleetune_shared::inputs::derive;
use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::view::JobView;
use fleetune_shared::vision::Vision;
use fleetune_shared::{Input, InputSlot, ModelSpec};

use super::job::require_compared_rows;
use super::{Changes, RecipeOnDisk};
use crate::Failure;
use crate::output::{Output, sanitize_line};

/// Files that the coordinator stores for a job or for trials of a sweep.
pub(crate) struct StoredFiles<'a> {
    pub(crate) inputs: &'a [Input],
    pub(crate) model: &'a ModelSpec,
    pub(crate) vision: Option<&'a Vision>,
}

impl RecipeOnDisk {
    /// Keeps the inputs of `job` that `changes` of its recipe `earlier` have not replaced.
    pub(crate) fn keep_inputs(
        &mut self,
        job: &JobView,
        earlier: &RecipeKeys,
        changes: &Changes,
        output: &Output,
    ) -> Result<(), Failure> {
        let vision = RecipeKeys::read(&job.recipe_json)?.vision;
        let files =
            StoredFiles { inputs: &job.inputs, model: &job.model, vision: vision.as_deref() };
        self.keep_files(&files, earlier, |key| changes.touches(key), output)
    }

    /// Keeps the `files` of the recipe `earlier`, except those of a key that `is_named_anew`.
    pub(crate) fn keep_files(
        &mut self,
        files: &StoredFiles,
        earlier: &RecipeKeys,
        is_named_anew: impl Fn(&str) -> bool,
        output: &Output,
    ) -> Result<(), Failure> {
        let recipe = self.recipe()?;
        let derived = derive(earlier, files.inputs, &recipe, &is_named_anew);
        require_compared_rows(earlier, &recipe, &derived.missing)?;
        // A name of the earlier job may mean another file here.
        let is_implied = |slot: &&InputSlot| {
            !is_named_anew(slot.key()) || matches!(slot, InputSlot::RewardFile(_))
        };
        for slot in derived.missing.iter().filter(is_implied) {
            let what = match slot {
                InputSlot::Model => {
                    let message = "the stored model has the tokens and the template of the earlier \
                                   job, and cannot get others";
                    return Err(Failure::new("refused", message)
                        .hint("name the model too, with --set model_name_or_path=NAME"));
                }
                InputSlot::Training(set) => recipe.data.paths[*set].clone(),
                InputSlot::RewardFile(name) => name.clone(),
                _ => slot.to_string(),
            };
            output.note(&sanitize_line(&format!("reading {what} again, on this machine")));
        }
        self.images.earlier = files.vision.cloned().map(Box::new);
        self.earlier = Some((derived, files.model.clone()));
        Ok(())
    }
}
