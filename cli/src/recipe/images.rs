//! Whether a run has images, and the key `vision` that tells estimates and placement of them.

use std::path::{Path, PathBuf};

use fleetune_data::chat::tokenizer::image_format::vision_in;
use fleetune_data::rows::options::FileOptions;
use fleetune_data::sources::images::options_of_run;
use fleetune_shared::inputs::InputKind;
use fleetune_shared::recipe::HeldOut;
use fleetune_shared::recipe::settings::images::first_image_key;
use fleetune_shared::vision::Vision;
use fleetune_shared::{DataFiles, InputSlot, ModelSpec, Recipe};

use super::disk::Filler;
use super::{ModelSource, RecipeOnDisk};
use crate::Failure;

impl RecipeOnDisk {
    /// Returns the options by which a run reads its rows, with the layout that it inherits.
    pub(super) fn file_options(
        &self,
        recipe: &Recipe,
        model: &Path,
    ) -> Result<FileOptions, Failure> {
        Ok(options_of_run(recipe, model, self.local_adapter(recipe).as_deref())?)
    }

    /// Returns the folder of `init_adapter`, unless only an earlier job has it.
    fn local_adapter(&self, recipe: &Recipe) -> Option<PathBuf> {
        let is_local = self.filler(&InputSlot::Adapter) != Filler::EarlierJob;
        recipe.init_adapter.as_ref().filter(|_| is_local).map(|name| self.resolve(name))
    }

    /// Returns the key `vision` of a run whose files on this machine are `data`. A model without a tower
    /// gets none, and refuses the first image with its row.
    pub(super) fn vision(
        &self,
        recipe: &Recipe,
        (model, spec): (&ModelSource, &ModelSpec),
        data: &DataFiles,
    ) -> Result<Option<Vision>, Failure> {
        let is_loop = recipe.kind().is_scripted();
        if spec.features.wrapper.is_none() || (is_loop && first_image_key(recipe.keys()).is_none())
        {
            return Ok(None);
        }
        let mut kept = self.earlier.iter().flat_map(|(derived, _)| &derived.kept);
        let has_images = is_loop
            || kept.any(|input| InputKind::of(input) == InputKind::ImagePack)
            || self.images.are_in(data, &self.file_options(recipe, &model.path)?)?;
        if !has_images {
            return Ok(None);
        }
        if self.filler(&InputSlot::Model) != Filler::EarlierJob {
            return Ok(Some(vision_in(&model.path, self.local_adapter(recipe).as_deref())?));
        }
        let earlier = self.images.earlier.as_deref().cloned();
        earlier.map(Some).ok_or_else(|| {
            let why = "the earlier job had no images, so the size of its vision tower is not known";
            Failure::new("refused", why).hint(match is_loop {
                true => "create the client from the base, with --set init_adapter=tinker://…",
                false => "name the model too, with --set model_name_or_path=NAME",
            })
        })
    }

    /// Returns whether the model sees, and its only data set has images that need `image_folder`.
    pub(crate) fn needs_image_folder(&self) -> Result<bool, Failure> {
        let recipe = self.recipe()?;
        let [name] = recipe.data.paths.as_slice() else { return Ok(false) };
        Ok(self.data.needs_image_folder(name)?
            && vision_in(&self.model(&recipe)?.0.path, None).is_ok())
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
        let options = self.file_options(&recipe, &self.resolve(&recipe.model))?;
        self.images.are_in(&self.data.files(&recipe, &options, false)?, &options).map(Some)
    }
}
