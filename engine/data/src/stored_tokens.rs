//! Stored form of [`Tokens`]. Text is a bare list of ids. Images are stored by their hashes, so the
//! process that reads them back must have read the rows that have them.

use std::ops::Range;
use std::sync::Arc;

use fleetune_images::known;
use fleetune_images::model_image::ModelImage;
use fleetune_spec::BlobHash;
use fleetune_spec::vision::ImageProcessor;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::tokens::{ImageRun, Tokens};

/// Images of tokens, without their settings.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct StoredImages {
    runs: Vec<StoredRun>,
    marked: Vec<Range<usize>>,
}

#[derive(Debug, Serialize, Deserialize)]
struct StoredRun {
    tokens: Range<usize>,
    first_row: usize,
    image: BlobHash,
}

impl StoredImages {
    pub(crate) fn of<T>(tokens: &Tokens<T>) -> Self {
        let stored = |run: &ImageRun| StoredRun {
            tokens: run.tokens.clone(),
            first_row: run.first_row,
            image: run.image.image().hash(),
        };
        Self { runs: tokens.images.iter().map(stored).collect(), marked: tokens.marked.clone() }
    }

    /// Returns the images as `processor` sees them, without their ids.
    pub(crate) fn restore(self, processor: &Arc<ImageProcessor>) -> Result<Tokens<()>, String> {
        let mut images: Vec<ImageRun> = Vec::with_capacity(self.runs.len());
        for StoredRun { tokens, first_row, image: hash } in self.runs {
            let image = match images.last() {
                Some(last) if last.image.image().hash() == hash => Arc::clone(&last.image),
                _ => {
                    let image = known::get(&hash).ok_or_else(|| {
                        format!("the data has no image {}; use the original data", hash.short())
                    })?;
                    Arc::new(ModelImage::new(image, Arc::clone(processor))?)
                }
            };
            images.push(ImageRun { tokens, first_row, image });
        }
        Ok(Tokens { held: (), added: 0, images, marked: self.marked })
    }
}

/// Tokens with images. All of these have the settings of one model.
#[derive(Serialize, Deserialize)]
struct WithImages {
    ids: Vec<u32>,
    processor: Arc<ImageProcessor>,
    images: StoredImages,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Stored {
    Text(Vec<u32>),
    Images(WithImages),
}

impl Serialize for Tokens {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Some(first) = self.images.first() else { return self.held.serialize(serializer) };
        let processor = Arc::clone(first.image.processor());
        let images = StoredImages::of(self);
        WithImages { ids: self.held.clone(), processor, images }.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Tokens {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match Stored::deserialize(deserializer)? {
            Stored::Text(ids) => Ok(ids.into()),
            Stored::Images(WithImages { ids, processor, images }) => {
                let runs = images.runs.iter().map(|run| &run.tokens);
                if runs.chain(&images.marked).any(|range| range.is_empty() || range.end > ids.len())
                {
                    return Err(D::Error::custom("an image lies outside its tokens"));
                }
                Ok(images.restore(&processor).map_err(D::Error::custom)?.map(|()| ids))
            }
        }
    }
}
