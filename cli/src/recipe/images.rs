//! Whether a run has images, and the key `vision` that tells estimates and placement of them.

use fleetune_data::internal::{options_of_run, vision_in};
use fleetune_shared::internal::vision::Vision;
use fleetune_shared::internal::{HasKind, is_image_pack};
use fleetune_shared::recipe::HeldOut;
use fleetune_shared::{DataFiles, InputSlot, ModelSpec, Recipe};

use super::disk::Filler;
use super::{ModelSource, RecipeOnDisk};
use crate::Failure;

impl RecipeOnDisk {
    /// Returns the key `vision` of a run whose files on this machine are `data`. A model without a tower
    /// gets none, and refuses the first image with its row.
    pub(super) fn vision(
        &self,
        recipe: &Recipe,
        (model, spec): (&ModelSource, &ModelSpec),
        data: &DataFiles,
    ) -> Result<Option<Vision>, Failure> {
        if spec.features.wrapper.is_none() || recipe.kind().is_scripted() {
            return Ok(None);
        }
        let adapter = recipe.init_adapter.as_ref().map(|name| self.resolve(name));
        let is_stored = |slot: InputSlot| self.filler(&slot) == Filler::EarlierJob;
        let adapter = if is_stored(InputSlot::Adapter) { None } else { adapter.as_deref() };
        let mut kept = self.earlier.iter().flat_map(|(derived, _)| &derived.kept);
        let has_images = kept.any(|input| is_image_pack(input.file.name.as_str()))
            || self.images.are_in(data, &options_of_run(recipe, &model.path, adapter)?)?;
        if !has_images {
            return Ok(None);
        }
        if !is_stored(InputSlot::Model) {
            return Ok(Some(vision_in(&model.path, adapter)?));
        }
        let earlier = self.images.earlier.as_deref().cloned();
        earlier.map(Some).ok_or_else(|| {
            let why = "the earlier job had no images, so the size of its vision tower is not known";
            Failure::new("refused", why)
                .hint("name the model too, with --set model_name_or_path=NAME")
        })
    }

    /// Returns whether the training rows have images, without a download. `None` if they are not all on
    /// this machine.
    pub(crate) fn has_local_images(&self) -> Result<Option<bool>, Failure> {
        let mut recipe = self.recipe()?;
        if !recipe.data.paths.iter().all(|name| self.data.is_local(name)) {
            return Ok(None);
        }
        recipe.data.held_out = HeldOut::None;
        recipe.evaluation.tasks = None;
        let adapter = recipe.init_adapter.as_ref().map(|name| self.resolve(name));
        let options = options_of_run(&recipe, &self.resolve(&recipe.model), adapter.as_deref())?;
        self.images.are_in(&self.data.files(&recipe, false)?, &options).map(Some)
    }
}
