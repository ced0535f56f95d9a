//! Whether a run has images, and so needs the model's tower.

use fleetune_data::ModelFormat;
use fleetune_data::sets::images::{ImageCounts, has_images};
use fleetune_shared::recipe::settings::images::first_image_key;
use fleetune_shared::vision::Vision;
use fleetune_shared::{Notice, Recipe, TrainerEvent};

use super::data::TrainingData;
use crate::tasks::TrainingTasks;
use crate::{EngineError, Observer, Result};

/// Returns the tower with the settings of `format`, if rows or tasks have images. Logs their numbers, and
/// warns of keys without effect. A loop has no rows yet, so its keys decide.
pub(super) fn vision(
    recipe: &Recipe,
    format: Option<&ModelFormat>,
    data: &TrainingData,
    tasks: Option<&TrainingTasks>,
    observer: &mut dyn Observer,
) -> Result<Option<Vision>> {
    let is_needed = match data.training_rows() {
        None => first_image_key(recipe.keys()).is_some(),
        Some(rows) => {
            let counts = data.image_counts()?;
            if let Some(ImageCounts { rows, images, tokens, most, .. }) = counts {
                let message = format!(
                    "images: {images} in {rows} of the rows, with {tokens} tokens; the largest has {}",
                    most.tokens
                );
                observer.event(TrainerEvent::Log { message });
            }
            let has_any = counts.is_some() || tasks.is_some_and(TrainingTasks::have_images);
            if !has_images(rows) {
                let idle = idle_keys(recipe, has_any);
                idle.into_iter().for_each(|notice| observer.notice(notice));
            }
            has_any
        }
    };
    if !is_needed {
        return Ok(None);
    }
    let missing = || EngineError::input("images need the model's tokenizer and processor files");
    Ok(Some(format.ok_or_else(missing)?.vision()?))
}

impl TrainingData {
    /// Counts the images of the training and held-out rows; `None` if they have none.
    pub(crate) fn image_counts(&self) -> Result<Option<ImageCounts>> {
        Ok(ImageCounts::of(self.training_rows().into_iter().chain(self.held_out_rows()))?)
    }
}

/// Warns of the keys that do nothing in a run whose training rows have no image. Those for sizes still
/// apply if it `evaluates` on images.
fn idle_keys(recipe: &Recipe, evaluates: bool) -> Vec<Notice> {
    let keys = recipe.keys();
    let all = [
        ("freeze_vision_tower: false", keys.freeze_vision_tower == Some(false)),
        ("freeze_multi_modal_projector: false", keys.freeze_multi_modal_projector == Some(false)),
        ("image_min_pixels", !evaluates && keys.image_min_pixels.is_some()),
        ("image_max_pixels", !evaluates && keys.image_max_pixels.is_some()),
        ("max_soft_tokens", !evaluates && keys.max_soft_tokens.is_some()),
        ("do_image_splitting", !evaluates && keys.do_image_splitting.is_some()),
    ];
    let warn = |(key, _): (&str, bool)| {
        Notice::warning(format!(
            "`{key}` has no effect, because no training row has an image; rows name theirs in a \
             column `image` or `images`"
        ))
    };
    all.into_iter().filter(|(_, is_idle)| *is_idle).map(warn).collect()
}
