//! Image files that the user names for a prompt.

use std::path::Path;

use fleetune_images::image::Image;
use fleetune_images::known;
use fleetune_shared::Notice;

use crate::Failure;
use crate::output::Output;

/// Reads and decodes an image, so that a damaged one is refused by its name. Warns of what the model
/// does not see of it.
pub(super) fn read_image(path: &Path, output: &Output) -> Result<Image, Failure> {
    let refused = |why: String| Failure::new("input", format!("{}: {why}", path.display()));
    let image = known::add_file(path).map_err(refused)?;
    for loss in image.check().map_err(refused)? {
        output.notice(&Notice::warning(format!("{}: {loss}", path.display())));
    }
    Ok(image)
}
