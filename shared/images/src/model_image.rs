//! An image as one model sees it.

use std::fmt;
use std::sync::Arc;

use fleetune_spec::vision::{ImageLayout, ImageProcessor, PatchOrder};

use crate::image::Image;
use crate::pixels::{CHANNELS, Pixels};

/// An image with the settings by which it becomes patches.
#[derive(Clone)]
pub struct ModelImage {
    key: [u8; 32],
    image: Image,
    processor: Arc<ImageProcessor>,
    layout: ImageLayout,
}

impl ModelImage {
    /// # Errors
    /// If the settings allow no image of this size.
    pub fn new(image: Image, processor: Arc<ImageProcessor>) -> Result<Self, String> {
        let layout = processor.layout(image.size())?;
        let settings = serde_json::to_vec(&*processor).map_err(|error| error.to_string())?;
        let key = blake3::keyed_hash(&image.hash().0, &settings).into();
        Ok(Self { key, image, processor, layout })
    }

    /// Returns the hash of the file and the settings. Equal keys give equal patches.
    #[must_use]
    pub fn key(&self) -> &[u8; 32] {
        &self.key
    }

    #[must_use]
    pub fn image(&self) -> &Image {
        &self.image
    }

    #[must_use]
    pub fn layout(&self) -> &ImageLayout {
        &self.layout
    }

    #[must_use]
    pub fn processor(&self) -> &Arc<ImageProcessor> {
        &self.processor
    }

    /// Decodes and resizes the image, and returns `[patches, values of a patch]`: view after view, each
    /// line of patches from left to right.
    ///
    /// # Errors
    /// As [`Image::check`].
    pub fn patches(&self) -> Result<Vec<f32>, String> {
        let ImageLayout { resizes, views, patch_size, .. } = &self.layout;
        let filter = self.processor.filter();
        let values: [[f32; 256]; CHANNELS] = std::array::from_fn(|channel| {
            std::array::from_fn(|byte| self.processor.value(channel, byte as u8))
        });
        let places = places_in_patch(self.processor.patch_order(), *patch_size);
        // A resize holds its input, the result of its first pass, and its output.
        let resized = resizes.iter().map(|size| 3 * CHANNELS * size.area()).max().unwrap_or(0);
        self.image.with_pixels(resized as u64, |pixels| {
            let whole = resizes.iter().fold(pixels, |pixels, size| pixels.resized(*size, filter));
            let mut patches = Vec::with_capacity(self.layout.patches() * places.len());
            for view in views {
                let seen =
                    whole.cropped(view.left, view.top, view.source).resized(view.size, filter);
                append_patches(&mut patches, &seen, *patch_size, &places, &values);
            }
            patches
        })
    }
}

/// Returns line, column and channel of each value of a patch.
fn places_in_patch(order: PatchOrder, side: usize) -> Vec<[usize; 3]> {
    let square = || (0..side).flat_map(move |y| (0..side).map(move |x| (y, x)));
    match order {
        PatchOrder::ChannelsFirst { frames } => {
            let planes = (0..CHANNELS).flat_map(|channel| std::iter::repeat_n(channel, frames));
            planes.flat_map(|channel| square().map(move |(y, x)| [y, x, channel])).collect()
        }
        PatchOrder::ChannelsLast => {
            square().flat_map(|(y, x)| (0..CHANNELS).map(move |channel| [y, x, channel])).collect()
        }
    }
}

/// Appends the patches of a view. `values` has the number for each channel and byte.
fn append_patches(
    patches: &mut Vec<f32>,
    view: &Pixels,
    side: usize,
    places: &[[usize; 3]],
    values: &[[f32; 256]; CHANNELS],
) {
    for top in (0..view.size.height).step_by(side) {
        for left in (0..view.size.width).step_by(side) {
            patches.extend(places.iter().map(|&[y, x, channel]| {
                values[channel][usize::from(view.line(top + y, left + x, 1)[channel])]
            }));
        }
    }
}

impl PartialEq for ModelImage {
    fn eq(&self, other: &Self) -> bool {
        self.key == other.key
    }
}

impl Eq for ModelImage {}

impl fmt::Debug for ModelImage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} as {} tokens", self.image, self.layout.tokens())
    }
}
