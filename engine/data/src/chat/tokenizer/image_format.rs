//! The way in which a model takes images, from `config.json` and the files of its processor.
//!
//! A defect of these files is kept until an image is used, so that it stops no work with text.

use std::path::Path;
use std::sync::Arc;

use fleetune_spec::vision::{ImageOptions, ImageProcessor, Vision, VisionSpec};
use serde_json::Value;

use super::files::CONFIG_BYTES_MAX;
use crate::{BasicError, Result, file};

/// Key of `processor_config.json` whose settings count before `preprocessor_config.json`.
const NESTED: &str = "image_processor";

/// Texts of [`ImageProcessor::FILES`].
type ProcessorFiles = [Option<String>; 2];

#[derive(Clone, Debug)]
pub(crate) struct ImageFormat {
    tower: Result<VisionSpec, String>,
    files: ProcessorFiles,
    processor: Result<Arc<ImageProcessor>, String>,
    /// Whether a result gets the settings: they are an adapter's, or its run had images.
    is_kept: bool,
}

impl ImageFormat {
    /// Returns that of a model which takes no images, for this reason.
    pub(super) fn blind(why: &str) -> Self {
        Self::of(Err(why.to_owned()), Ok([None, None]), Path::new(""))
    }

    pub(super) fn of_model(folder: &Path) -> Self {
        match tower_in(folder) {
            Ok(tower) => Self::of(Ok(tower), files_in(folder), folder),
            Err(why) => Self::blind(&why),
        }
    }

    /// Returns that of an adapter of this model, or `None` if its folder has no settings for images.
    pub(super) fn of_adapter(&self, folder: &Path) -> Option<Self> {
        let tower = self.tower.clone().ok()?;
        let [base_alone, base_nested] = self.files.clone();
        let files = match files_in(folder) {
            Ok([None, nested]) if !nested.as_deref().is_some_and(|it| it.contains(NESTED)) => {
                return None;
            }
            Ok([alone, nested]) => {
                Ok([alone.or(base_alone), nested.or_else(|| base_nested.map(without_nested))])
            }
            Err(why) => Err(why),
        };
        Some(Self::of(Ok(tower), files, folder).kept())
    }

    fn of(
        tower: Result<VisionSpec, String>,
        files: Result<ProcessorFiles, String>,
        folder: &Path,
    ) -> Self {
        let processor = match (&tower, &files) {
            (Ok(tower), Ok(files)) => ImageProcessor::read(tower, borrowed(files))
                .map(Arc::new)
                .map_err(|why| format!("{}: {why}", folder.display())),
            (Err(why), _) | (_, Err(why)) => Err(why.clone()),
        };
        Self { tower, files: files.unwrap_or_default(), processor, is_kept: false }
    }

    pub(crate) fn processor(&self) -> Result<&Arc<ImageProcessor>> {
        self.processor.as_ref().map_err(|why| BasicError::input(why.clone()))
    }

    pub(crate) fn vision(&self) -> Result<Vision> {
        let tower = self.tower.clone().map_err(BasicError::Input)?;
        Ok(Vision { tower, processor: ImageProcessor::clone(self.processor()?) })
    }

    /// Returns it with the keys of a recipe.
    pub(crate) fn with(&self, options: &ImageOptions) -> Result<Self> {
        let processor = self.processor()?.with(options).map_err(BasicError::Input)?;
        Ok(Self { processor: Ok(Arc::new(processor)), ..self.clone() })
    }

    /// Returns it with the settings of `other`, if that has the same tower.
    pub(crate) fn like(&self, other: &Vision) -> Option<Self> {
        if self.tower.as_ref() != Ok(&other.tower) {
            return None;
        }
        Some(Self { processor: Ok(Arc::new(other.processor.clone())), ..self.clone() })
    }

    /// Returns it as one that results get.
    pub(crate) fn kept(self) -> Self {
        Self { is_kept: true, ..self }
    }

    /// Returns whether both take images, but with other settings.
    pub(crate) fn differs_from(&self, other: &Self) -> bool {
        matches!((&self.processor, &other.processor), (Ok(own), Ok(others)) if own != others)
    }

    /// Returns the names and texts of the files that a result gets.
    pub(crate) fn kept_files(&self) -> Result<Vec<(&'static str, String)>> {
        let (Ok(processor), true) = (&self.processor, self.is_kept) else { return Ok(Vec::new()) };
        let texts = processor.written_into(borrowed(&self.files)).map_err(BasicError::Input)?;
        let files = ImageProcessor::FILES.into_iter().zip(texts);
        Ok(files.filter_map(|(name, text)| Some((name, text?))).collect())
    }
}

/// Returns the tower of the model in a folder, with its settings for images or those of an adapter. It
/// reads no tokenizer.
///
/// # Errors
/// If the model takes no images, or the files of its processor are missing or damaged.
pub fn vision_in(model: &Path, adapter: Option<&Path>) -> Result<Vision> {
    let own = ImageFormat::of_model(model);
    let of_adapter = adapter.and_then(|folder| own.of_adapter(folder));
    of_adapter.unwrap_or(own).vision()
}

fn borrowed(files: &ProcessorFiles) -> [Option<&str>; 2] {
    files.each_ref().map(Option::as_deref)
}

fn text_in(folder: &Path, name: &str) -> Result<Option<String>, String> {
    file::verbatim_if_any(&folder.join(name), CONFIG_BYTES_MAX).map_err(|error| error.to_string())
}

fn tower_in(folder: &Path) -> Result<VisionSpec, String> {
    let config = text_in(folder, "config.json")?;
    let tower = config.as_deref().map(VisionSpec::from_hf_config).transpose();
    let tower = tower.map_err(|why| format!("the model takes no images: {why}"))?;
    tower.flatten().ok_or_else(|| {
        "the model takes no images, since it has no vision tower; use one that has, or leave the \
         images out"
            .to_owned()
    })
}

fn files_in(folder: &Path) -> Result<ProcessorFiles, String> {
    let [alone, nested] = ImageProcessor::FILES.map(|name| text_in(folder, name));
    Ok([alone?, nested?])
}

/// Removes the settings for images from a `processor_config.json`. Its reader reports invalid text.
fn without_nested(text: String) -> String {
    let Ok(Value::Object(mut keys)) = serde_json::from_str::<Value>(&text) else { return text };
    keys.shift_remove(NESTED);
    format!("{:#}\n", Value::Object(keys))
}
