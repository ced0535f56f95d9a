//! A recipe's settings for images.

use super::Recipe;
use crate::recipe::RecipeKeys;
use crate::vision::{ImageOptions, TowerParts, Vision};

impl Recipe {
    /// Returns the changes to the model's sizes of images.
    pub fn image_options(&self) -> ImageOptions {
        options_of(&self.keys)
    }

    /// Returns the parts that the recipe unfreezes.
    pub fn trained_parts(&self) -> TowerParts {
        TowerParts {
            tower: self.keys.freeze_vision_tower == Some(false),
            projector: self.keys.freeze_multi_modal_projector == Some(false),
        }
    }

    /// Returns the tower and its settings if the job has images. The settings follow
    /// [`Self::image_options`], also in a trial that has other options than its sweep.
    pub fn vision(&self) -> Option<&Vision> {
        self.vision.as_deref().or(self.keys.vision.as_deref())
    }

    /// Sets or removes the key `vision`. Options that the model lacks are refused when the recipe is
    /// validated again, and when its rows are read.
    #[must_use]
    pub fn with_vision(mut self, vision: Option<Vision>) -> Self {
        self.keys.vision = vision.map(Box::new);
        self.vision = vision_of(&self.keys).unwrap_or_default();
        self
    }
}

impl RecipeKeys {
    /// Returns the recipe of a sweep with the key `vision` for each set of its input files.
    #[must_use]
    pub fn with_visions(self, all: Vec<Option<Vision>>) -> Self {
        let vision = all.iter().flatten().next().cloned();
        let sweep_visions = all.iter().any(|own| *own != vision).then_some(all);
        Self { vision: vision.map(Box::new), sweep_visions, ..self }
    }

    /// Returns the key `vision` of the trials that get the input files with this index.
    #[must_use]
    pub fn vision_of_inputs(&self, index: usize) -> Option<&Vision> {
        let own = self.sweep_visions.as_ref().and_then(|all| all.get(index));
        own.map_or(self.vision.as_deref(), Option::as_ref)
    }
}

fn options_of(file: &RecipeKeys) -> ImageOptions {
    ImageOptions {
        min_pixels: file.image_min_pixels,
        max_pixels: file.image_max_pixels,
        max_soft_tokens: file.max_soft_tokens,
        do_image_splitting: file.do_image_splitting,
    }
}

/// Checks the key `vision`, and returns it with the recipe's options.
pub(in crate::recipe) fn vision_of(file: &RecipeKeys) -> Result<Option<Box<Vision>>, String> {
    let Some(written) = &file.vision else { return Ok(None) };
    written.check().map_err(|why| format!("`vision` is invalid: {why}; remove the key"))?;
    let processor = written.processor.with(&options_of(file))?;
    Ok(Some(Box::new(Vision { tower: written.tower.clone(), processor })))
}

/// Returns the first key that asks for something of a tower. A loop takes images if it has one.
#[must_use]
pub fn first_image_key(file: &RecipeKeys) -> Option<&'static str> {
    asking_keys(file).into_iter().find(|(_, asks)| *asks).map(|(key, _)| key)
}

/// Returns all keys that [`first_image_key`] can return.
#[must_use]
pub fn image_keys() -> Vec<&'static str> {
    asking_keys(&RecipeKeys::default()).into_iter().map(|(key, _)| key).collect()
}

/// Returns each key for images, and whether its value in `file` asks for something of a tower.
fn asking_keys(file: &RecipeKeys) -> Vec<(&'static str, bool)> {
    let others = [
        ("freeze_vision_tower", file.freeze_vision_tower == Some(false)),
        ("freeze_multi_modal_projector", file.freeze_multi_modal_projector == Some(false)),
        ("use_images", file.use_images == Some(true)),
        ("vision", file.vision.is_some()),
    ];
    options_of(file).keys().into_iter().chain(others).collect()
}
