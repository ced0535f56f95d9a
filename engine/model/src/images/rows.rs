//! The output of a tower.

use std::sync::Arc;

use fleetune_compute::ops::Backend;
use fleetune_compute::tensor::Tensor;
use fleetune_images::model_image::ModelImage;

use crate::Result;

/// Results of a tower for some images, or their gradients. Each tensor is f32 `[tokens, text_width]`: image
/// after image, each in the order of its tokens in the text.
#[derive(Clone, Debug)]
pub(crate) struct ImageRows {
    /// Replace the embeddings of the image tokens.
    pub(crate) rows: Tensor,
    /// Are added to those tokens after the first blocks of the text model, one after each.
    pub(crate) deepstack: Vec<Tensor>,
}

impl ImageRows {
    /// Returns the rows with these numbers of each tensor, in f32.
    pub(crate) fn gathered(&self, ops: &dyn Backend, rows: &[u32]) -> Result<Self> {
        let deepstack = self.deepstack.iter().map(|all| ops.gather(all, rows));
        Ok(Self {
            rows: ops.gather(&self.rows, rows)?,
            deepstack: deepstack.collect::<Result<_>>()?,
        })
    }
}

/// Images of the latest pass with their rows, for a next pass with the same weights.
#[derive(Debug, Default)]
pub(crate) struct LatestRows(Option<(Vec<Arc<ModelImage>>, ImageRows)>);

impl LatestRows {
    /// Returns the rows of `images`. Calls `compute` unless they are the latest.
    pub(crate) fn get(
        &mut self,
        images: &[Arc<ModelImage>],
        compute: impl FnOnce() -> Result<ImageRows>,
    ) -> Result<&ImageRows> {
        let same = self.0.take().filter(|(latest, _)| latest.as_slice() == images);
        let entry = match same {
            Some(entry) => entry,
            None => (images.to_vec(), compute()?),
        };
        Ok(&self.0.insert(entry).1)
    }
}
