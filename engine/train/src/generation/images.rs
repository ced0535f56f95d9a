//! Images of the written rows, in a form that a later run finds.

use fleetune_images::image::Image;
use fleetune_images::known;
use serde_json::Value;

use crate::image_references::{referenced, with_written_path};
use crate::{EngineError, Result};

/// Rewrites the references at any depth of a cell. On the user's machine the rows can go to any folder,
/// so an image becomes its absolute path, or a `data:` URL if it has no file. A job's rows keep
/// references to its packs, with the paths that are `written` in the input.
pub(super) fn name_images(cell: &mut Value, written: &[(Image, &Value)]) -> Result<()> {
    if let Some(image) = referenced(cell) {
        let path = image.file().and_then(|path| path.to_str().map(str::to_owned));
        *cell = match path {
            _ if known::is_confined() => with_written_path(&image, written),
            Some(path) => path.into(),
            None => image.to_data_url().map_err(EngineError::input)?.into(),
        };
        return Ok(());
    }
    match cell {
        Value::Array(items) => items.iter_mut().try_for_each(|it| name_images(it, written)),
        Value::Object(keys) => keys.values_mut().try_for_each(|it| name_images(it, written)),
        _ => Ok(()),
    }
}
