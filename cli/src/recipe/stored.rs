//! Recipes of earlier jobs, which keep the files that the coordinator stores.

use fleetune_shared::InputSlot;
use fleetune_shared::internal::{JobDetails, RecipeKeys, derive};

use super::{Changes, RecipeOnDisk};
use crate::Failure;
use crate::output::{Output, sanitize_line};

impl RecipeOnDisk {
    /// Keeps the inputs of `job` that `changes` of its recipe `earlier` have not replaced.
    pub(crate) fn keep_inputs(
        &mut self,
        job: &JobDetails,
        earlier: &RecipeKeys,
        changes: &Changes,
        output: &Output,
    ) -> Result<(), Failure> {
        let recipe = self.recipe()?;
        let derived = derive(earlier, &job.inputs, &recipe, |key| changes.touches(key));
        // A name of the earlier job may mean another file here.
        let is_implied = |slot: &&InputSlot| {
            !changes.touches(slot.key()) || matches!(slot, InputSlot::RewardFile(_))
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
        self.images.earlier = RecipeKeys::read(&job.recipe_json)?.vision;
        self.earlier = Some((derived, job.model.clone()));
        Ok(())
    }
}
