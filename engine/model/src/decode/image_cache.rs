//! The rows of the images in a decoder's latest pass.

use std::collections::BTreeMap;

use fleetune_data::tokens::ImageRun;
use fleetune_images::model_image::ModelImage;

use crate::images::ImageRows;
use crate::resident::ResidentAdapter;
use crate::{EngineError, Model, Result};

/// Identity of an adapter, and the key of an image.
type Key = (u64, [u8; 32]);

/// Rows of images, each with whether the next pass needs it. The tower thus runs once for a prompt that
/// takes several passes, and for neighbouring requests with the same image and adapter.
#[derive(Debug, Default)]
pub(crate) struct ImageCache(BTreeMap<Key, (ImageRows, bool)>);

impl ImageCache {
    /// Computes the rows of the images of `runs`, unless it has them.
    pub(crate) fn prepare(
        &mut self,
        model: &Model,
        adapter: &ResidentAdapter,
        runs: &[ImageRun],
    ) -> Result<()> {
        for ImageRun { image, .. } in runs {
            let key = (adapter.id, *image.key());
            let rows = match self.0.remove(&key) {
                Some((rows, _)) => rows,
                None => model.image_rows(Some(&adapter.tower), std::slice::from_ref(image))?,
            };
            self.0.insert(key, (rows, true));
        }
        Ok(())
    }

    /// Frees the rows that were not prepared since the last call.
    pub(crate) fn free_unused(&mut self) {
        self.0.retain(|_, (_, is_used)| std::mem::take(is_used));
    }

    pub(crate) fn get(&self, adapter: &ResidentAdapter, image: &ModelImage) -> Result<&ImageRows> {
        let found = self.0.get(&(adapter.id, *image.key())).map(|(rows, _)| rows);
        found.ok_or_else(|| EngineError::internal("the rows of an image were not prepared"))
    }
}
