//! Image files that the user names for a prompt.

use std::path::Path;

use fleetune_images::internal::{Image, known};

use crate::Failure;

/// Reads and decodes an image, so that a damaged one is refused by its name.
pub(super) fn read_image(path: &Path) -> Result<Image, Failure> {
    let image = known::add_file(path).and_then(|image| image.check().map(|()| image));
    image.map_err(|why| Failure::new("input", format!("{}: {why}", path.display())))
}
