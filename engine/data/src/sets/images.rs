//! Images of data sets: their list for a preflight, and their numbers for a check.

use std::collections::BTreeSet;
use std::sync::Arc;

use fleetune_images::model_image::ModelImage;
use fleetune_spec::vision::Size;

use super::dataset::Dataset;
use super::prompts::Prompts;
use crate::Result;

/// Images of one row of the files.
#[derive(Clone, Debug)]
pub struct PlacedImages {
    /// File and line, as errors name them.
    pub place: String,
    /// At least one, in order. Those that both answers of a pair have occur once.
    pub images: Vec<Arc<ModelImage>>,
}

/// Returns whether a sequence has an image.
#[must_use]
pub fn has_images(dataset: &Dataset) -> bool {
    dataset.rows_with_images().next().is_some()
}

/// Returns the patches of the images of each sequence.
pub(crate) fn patches_of_sequences(dataset: &Dataset) -> Result<Vec<usize>> {
    if !has_images(dataset) {
        return Ok(vec![0; dataset.len()]);
    }
    let patches = |i: usize| -> Result<usize> {
        Ok(dataset.batch(&[i])?.images().map(|image| image.layout().patches()).sum())
    };
    (0..dataset.len()).map(patches).collect()
}

/// Returns whether a prompt has an image.
#[must_use]
pub fn prompts_have_images(prompts: &Prompts) -> bool {
    has_images(&prompts.rows)
}

/// Iterates over the rows with images in the order of their files, each once. It decodes no image.
pub fn placed_images(dataset: &Dataset) -> impl Iterator<Item = Result<PlacedImages>> {
    let size = dataset.rows_per_example;
    let examples = BTreeSet::from_iter(dataset.rows_with_images().map(|row| row / size));
    examples.into_iter().map(move |example| -> Result<PlacedImages> {
        let mut all = PlacedImages { place: String::new(), images: Vec::new() };
        for row in example * size..(example + 1) * size {
            let Some((place, tokens)) = dataset.store.images_of(row)? else { continue };
            let further = tokens.images().filter(|image| !all.images.contains(image));
            let further = Vec::from_iter(further.cloned());
            all.images.extend(further);
            all.place = place;
        }
        Ok(all)
    })
}

/// Returns the size to which an image is resized; that of all its tiles if it is split.
#[must_use]
pub fn resized_size(image: &ModelImage) -> Size {
    match &image.layout().views[..] {
        [whole] => whole.size,
        _ => image.layout().resizes.last().copied().unwrap_or_else(|| image.image().size()),
    }
}

/// Sizes of one image under the settings of a model.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ImageMeasures {
    /// Tokens without the marks.
    pub tokens: usize,
    /// Rows of the tower's input.
    pub patches: usize,
    pub original: Size,
    pub resized: Size,
}

/// Totals of the images of data sets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ImageCounts {
    /// Rows with images. A pair counts once.
    pub rows: u64,
    pub images: u64,
    /// Tokens of all images, without their marks.
    pub tokens: u64,
    /// Most patches of one row.
    pub row_patches_max: usize,
    /// First image with the fewest tokens.
    pub least: ImageMeasures,
    /// First image with the most tokens.
    pub most: ImageMeasures,
    /// Key of a recipe that makes images smaller, if the model has one.
    pub size_key: Option<&'static str>,
}

impl ImageCounts {
    /// Counts the images of `sets`; `None` if they have none.
    ///
    /// # Errors
    /// If rows cannot be read back.
    pub fn of<'a>(sets: impl IntoIterator<Item = &'a Dataset>) -> Result<Option<Self>> {
        let mut counts: Option<Self> = None;
        for row in sets.into_iter().flat_map(placed_images) {
            let images = row?.images;
            let Some(first) = images.first() else { continue };
            let all = counts.get_or_insert_with(|| Self::beginning_with(first));
            let patches: usize = images.iter().map(|image| image.layout().patches()).sum();
            all.rows += 1;
            all.row_patches_max = all.row_patches_max.max(patches);
            for image in &images {
                all.add(measures(image));
            }
        }
        Ok(counts)
    }

    fn beginning_with(image: &ModelImage) -> Self {
        Self {
            rows: 0,
            images: 0,
            tokens: 0,
            row_patches_max: 0,
            least: measures(image),
            most: measures(image),
            size_key: image.processor().size_key(),
        }
    }

    fn add(&mut self, image: ImageMeasures) {
        self.images += 1;
        self.tokens += image.tokens as u64;
        if image.tokens < self.least.tokens {
            self.least = image;
        }
        if image.tokens > self.most.tokens {
            self.most = image;
        }
    }
}

fn measures(image: &ModelImage) -> ImageMeasures {
    ImageMeasures {
        tokens: image.layout().tokens(),
        patches: image.layout().patches(),
        original: image.image().size(),
        resized: resized_size(image),
    }
}
