//! Content references to images, `{"blake3": HEX, "path": as written}`, among the cells of rows.

use fleetune_images::image::Image;
use fleetune_images::known;
use serde_json::Value;

/// Returns the image that a cell refers to, if it is a reference that a reader of rows has made.
pub(crate) fn referenced(cell: &Value) -> Option<Image> {
    known::get(&Image::hash_in_cell(cell)?)
}

/// Returns the references at any depth of `cells`, in order, each with its image.
pub(crate) fn references_in<'a>(
    cells: impl IntoIterator<Item = &'a Value>,
) -> Vec<(Image, &'a Value)> {
    let mut found = Vec::new();
    for cell in cells {
        collect(cell, &mut found);
    }
    found
}

fn collect<'a>(cell: &'a Value, found: &mut Vec<(Image, &'a Value)>) {
    match (referenced(cell), cell) {
        (Some(image), _) => found.push((image, cell)),
        (None, Value::Array(items)) => items.iter().for_each(|item| collect(item, found)),
        (None, Value::Object(keys)) => keys.values().for_each(|item| collect(item, found)),
        (None, _) => {}
    }
}

/// Returns a reference to `image` with the first path that `references` have for it.
pub(crate) fn with_written_path(image: &Image, references: &[(Image, &Value)]) -> Value {
    let mut own = references.iter().filter(|(other, _)| other == image);
    image.to_cell(own.find_map(|(_, cell)| cell["path"].as_str()))
}
