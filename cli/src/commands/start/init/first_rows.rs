//! Tokenisation of the first rows of a draft.

use std::path::PathBuf;

use fleetune_data::sets::preview::{Measured, measure_rows};
use fleetune_rewards::tools::toolbox::Toolbox;
use fleetune_shared::Device;

use super::choice::FLAGS;
use crate::Failure;
use crate::commands::check::data::unusable;
use crate::recipe::{RecipeOnDisk, ResolvedRecipe};

/// Tokenises so many rows with the schemas of `tools`, and refuses unusable ones.
pub(super) fn measure_first(
    disk: &RecipeOnDisk,
    rows: u64,
    tools: Option<&Toolbox>,
) -> Result<Measured, Failure> {
    let planned = ResolvedRecipe::new(disk, disk.recipe()?)?;
    let order = planned.order(PathBuf::new(), Device::Cpu)?;
    let schemas = tools.map(|it| it.description().schemas.as_slice()).unwrap_or_default();
    let measured = measure_rows(&order, &planned.spec, rows, schemas)?;
    unusable(&measured.check.problems).map_err(|failure| {
        failure.hint(remedy(disk.file.image_folder.is_some() && disk.file.eval_dataset.is_some()))
    })?;
    Ok(measured)
}

/// Returns the hint for unusable rows.
pub(super) fn remedy(splits_share_images: bool) -> String {
    let images = if splits_share_images {
        ". All splits use the same `image_folder`: move their images there, or hold out training \
         rows with --set test_split_size=0.1"
    } else {
        ""
    };
    format!(
        "correct the rows. If they are right but misread, {FLAGS}, and --set KEY=VALUE gives other \
         keys{images}"
    )
}
