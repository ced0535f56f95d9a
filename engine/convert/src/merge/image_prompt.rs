//! A prompt with a drawn image, whose logits depend on the vision tower and its projector.

use std::sync::Arc;

use fleetune_data::chat::tokenizer::image_format::vision_in;
use fleetune_data::tokens::{ImageRun, Tokens};
use fleetune_estimate::tower::tower_inference_bytes;
use fleetune_images::encode::png;
use fleetune_images::image::Image;
use fleetune_images::model_image::ModelImage;
use fleetune_model::adapter::Adapter;
use fleetune_model::train_tower::adapted_parts;
use fleetune_shared::ModelSpec;
use fleetune_shared::vision::{ImageOptions, Size, Vision};
use fleetune_shared::{Device, MergeOrder};

use crate::{EngineError, Result};

/// Smallest value of `max_soft_tokens`.
const SOFT_TOKENS: u64 = 70;

/// Image for the comparison of a merge.
pub(super) struct DrawnImage {
    pub(super) image: ModelImage,
    /// Bytes of the tower and of its pass over the image.
    pub(super) tower_bytes: u64,
}

/// Returns the image for a merge into a model with `spec`, or `None` if the adapter has no layer that it
/// reaches.
///
/// # Errors
/// If the model takes no images, or the adapter's tensors can only be merged.
pub(super) fn image_for(
    spec: &ModelSpec,
    adapter: &Adapter,
    order: &MergeOrder,
) -> Result<Option<DrawnImage>> {
    if adapter.towers().is_empty() {
        return Ok(None);
    }
    let vision = vision_in(&order.model, Some(order.adapter.as_path()))?;
    let parts = adapted_parts(adapter, &vision.tower.graph()).map_err(|_| {
        EngineError::input("the adapter has other tensors for vision than LoRA of linear layers")
    })?;
    if !parts.any() {
        return Ok(None);
    }
    let image = drawn(&vision).map_err(EngineError::input)?;
    let bytes = tower_inference_bytes(spec, &vision, image.layout().tokens(), None, Device::Cpu);
    Ok(Some(DrawnImage { image, tower_bytes: bytes.0 }))
}

/// Draws stripes of many colours, which become as few tokens as the model allows.
fn drawn(Vision { tower, processor }: &Vision) -> Result<ModelImage, String> {
    let key = processor.size_key();
    let processor = processor.with(&ImageOptions {
        do_image_splitting: (key == Some("do_image_splitting")).then_some(false),
        max_soft_tokens: (key == Some("max_soft_tokens")).then_some(SOFT_TOKENS),
        ..ImageOptions::default()
    })?;
    let square = tower.patch_size * tower.merge;
    let size = Size { width: 4 * square, height: 3 * square };
    let rgb = Vec::from_iter((0..3 * size.area()).map(|at| (at * 89 % 251) as u8));
    ModelImage::new(Image::of_bytes(png(size, &rgb)?)?, Arc::new(processor))
}

/// Returns `text` with the tokens of `image` in place of its first. Their ids have no effect.
pub(super) fn with_image(text: &[u32], image: ModelImage) -> Tokens {
    let count = image.layout().tokens();
    let ids = [&vec![text[0]; count][..], &text[1..]].concat();
    let run = ImageRun { tokens: 0..count, first_row: 0, image: Arc::new(image) };
    Tokens::from(ids).with_image_runs(vec![run])
}
