//! What the layers of a model keep of earlier tokens, for all sequences.

use fleetune_compute::ops::{DecodeOps, KvBlocks};
use fleetune_shared::ModelSpec;

use crate::Result;

/// State of one decoder block. Its kind follows from how the block mixes tokens.
#[derive(Debug)]
pub(crate) enum LayerCache {
    /// Keys and values. A number of a block means the same tokens in every layer.
    Attention(KvBlocks),
}

/// States of all decoder blocks, on the model's device.
#[derive(Debug, Default)]
pub(crate) struct PagedCache {
    pub(crate) layers: Vec<LayerCache>,
    blocks: usize,
}

impl PagedCache {
    /// Grows to at least `blocks` blocks and keeps their content. One layer at a time exists twice.
    pub(crate) fn grow(
        &mut self,
        ops: &dyn DecodeOps,
        spec: &ModelSpec,
        blocks: usize,
    ) -> Result<()> {
        if blocks <= self.blocks {
            return Ok(());
        }
        for index in 0..spec.num_hidden_layers {
            let new = ops.kv_blocks(blocks, spec.num_key_value_heads, spec.head_dim)?;
            match self.layers.get_mut(index) {
                None => self.layers.push(LayerCache::Attention(new)),
                Some(LayerCache::Attention(old)) => {
                    let kept = self.blocks;
                    for (new, old) in [(&new.keys, &old.keys), (&new.values, &old.values)] {
                        new.narrow(0, 0, kept)?.assign(&old.narrow(0, 0, kept)?)?;
                    }
                    *old = new;
                }
            }
        }
        self.blocks = blocks;
        Ok(())
    }
}
