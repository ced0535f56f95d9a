//! Whether an estimate counts images, and the tower that it then counts.

use std::path::Path;

use fleetune_data::chat::tokenizer::image_format::vision_in;
use fleetune_estimate::model_shape::known_image_files;
use fleetune_shared::recipe::settings::images::first_image_key;
use fleetune_shared::vision::{ImageProcessor, Vision, VisionSpec};

use super::model::Model;
use crate::Failure;
use crate::context::Context;
use crate::hub::ModelFiles;
use crate::recipe::{RecipeOnDisk, named_path};

/// Returns whether the rows of a recipe have images. If they cannot be read here, its keys decide, and a
/// note says so.
pub(super) fn has_images(context: &Context, disk: &RecipeOnDisk) -> bool {
    let has_key = first_image_key(&disk.file).is_some();
    if disk.file.kind().is_scripted() {
        return has_key;
    }
    let why = match disk.has_local_images() {
        Ok(Some(has_any)) => return has_any,
        Ok(None) => "are not on this machine",
        Err(_) => "cannot be read (`fleetune data check` says why)",
    };
    if !has_key {
        context
            .output
            .note(&format!("the rows {why}, so they count as text; --images counts images"));
    }
    has_key
}

/// Returns whether the model `name` can have a tower.
pub(super) fn can_see(name: &str, path: &Path, model: &Model) -> bool {
    model.is_multimodal() || !path.exists() && known_image_files(name).is_some()
}

/// Gives the recipe the tower of the model `name`, whose configuration is at `path` unless it is a known
/// one. Returns the model with its tower.
pub(super) fn with_tower(
    context: &Context,
    disk: &mut RecipeOnDisk,
    name: &str,
    path: &Path,
) -> Result<Model, Failure> {
    if !path.exists() {
        let (model, vision) = known(name)?;
        disk.file.vision = Some(Box::new(vision));
        return Ok(model);
    }
    let folder = if path.is_dir() {
        // Of a model on the hub, only the configuration is here so far.
        let has_settings = ImageProcessor::FILES.iter().any(|file| path.join(file).exists());
        match has_settings {
            true => path.to_owned(),
            false => named_path(context, &disk.folder, name.as_ref(), ModelFiles::Tokenizer)?,
        }
    } else if path.ends_with("config.json") {
        path.with_file_name("")
    } else {
        return Err(Failure::usage("an estimate with images needs the model's folder, not a file"));
    };
    let adapter = disk.file.init_adapter.as_ref().map(|name| disk.resolve(name));
    disk.file.vision = Some(Box::new(vision_in(&folder, adapter.as_deref())?));
    Model::read(name, path)
}

fn known(name: &str) -> Result<(Model, Vision), Failure> {
    let unknown = || {
        Failure::new("not_found", "no vision tower is known for a model of this name")
            .hint("give the model's folder, or its name on the hub")
    };
    let invalid = |why: String| Failure::new("internal", why);
    let [config, settings] = known_image_files(name).ok_or_else(unknown)?.map(|it| it.to_string());
    let tower = VisionSpec::from_hf_config(&config).map_err(|error| invalid(error.to_string()))?;
    let tower = tower.ok_or_else(unknown)?;
    let processor =
        ImageProcessor::read(&tower, [Some(settings.as_str()), None]).map_err(invalid)?;
    Ok((Model::of_config(&config), Vision { tower, processor }))
}
