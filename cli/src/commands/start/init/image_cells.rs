//! Cells that look like images, in a column of any name.

use fleetune_images::formats::is_image_file;
use serde_json::Value;

use super::table::Column;

/// Returns whether the cells of a column look like images or lists of them.
pub(super) fn has_files(column: &Column) -> bool {
    let is_empty = |cell: &Value| cell.as_array().is_some_and(Vec::is_empty);
    column.filled().any(is_file) && column.mostly(|cell| is_file(cell) || is_empty(cell))
}

fn is_file(cell: &Value) -> bool {
    match cell {
        // A list in a table is text.
        Value::String(text) => {
            text.starts_with("data:image/")
                || is_image_file(text.trim_end_matches([']', '"', '\'', ' ']))
        }
        Value::Array(all) => all.first().is_some_and(is_file),
        // `datasets` stores an image as `{bytes, path}`, and often without the path.
        Value::Object(keys) => {
            is_file(&cell["path"]) || cell["path"].is_null() && keys.contains_key("bytes")
        }
        _ => false,
    }
}
