//! Keys, values and recurrent states of earlier tokens, for all sequences.

use fleetune_compute::ops::KvBlocks;
use fleetune_compute::tensor::{DType, Tensor};

use super::image_cache::ImageCache;
use super::queue::StateCopy;
use crate::{Model, Result};

/// The caches of a model's graph, on its device.
#[derive(Debug, Default)]
pub(crate) struct PagedCache {
    /// Keys and values. A number of a block means the same tokens in every layer.
    pub(crate) keys: Vec<KvBlocks>,
    /// Keys of each indexer, in blocks with the same numbers.
    pub(crate) index_keys: Vec<Tensor>,
    /// f32 `[slots, state_elements]` of each recurrence. A slot means the same tokens in every layer.
    pub(crate) states: Vec<Tensor>,
    /// Rows of the images that the next pass reads.
    pub(crate) images: ImageCache,
    blocks: usize,
    slots: usize,
}

impl PagedCache {
    /// Grows to at least `blocks` blocks and `slots` slots, and keeps their content. One layer at a time
    /// exists twice.
    pub(crate) fn grow(&mut self, model: &Model, blocks: usize, slots: usize) -> Result<()> {
        let keep = |new: &Tensor, old: &Tensor, rows| {
            new.narrow(0, 0, rows)?.assign(&old.narrow(0, 0, rows)?)
        };
        if blocks > self.blocks {
            for (index, (kv_heads, head_dim)) in model.graph.caches.iter().enumerate() {
                let new = model.ops.decoding().kv_blocks(blocks, *kv_heads, *head_dim)?;
                if let Some(old) = self.keys.get(index) {
                    keep(&new.keys, &old.keys, self.blocks)?;
                    keep(&new.values, &old.values, self.blocks)?;
                }
                put(&mut self.keys, index, new);
            }
            for (index, head_dim) in model.graph.index_caches.iter().enumerate() {
                let new = model.ops.decoding().index_blocks(blocks, *head_dim)?;
                if let Some(old) = self.index_keys.get(index) {
                    keep(&new, old, self.blocks)?;
                }
                put(&mut self.index_keys, index, new);
            }
            self.blocks = blocks;
        }
        if slots > self.slots {
            for (index, kind) in model.graph.states.iter().enumerate() {
                let new =
                    Tensor::zeros((slots, kind.state_elements()), DType::F32, &model.ops.device())?;
                if let Some(old) = self.states.get(index) {
                    keep(&new, old, self.slots)?;
                }
                put(&mut self.states, index, new);
            }
            self.slots = slots;
        }
        Ok(())
    }

    /// Copies the states of all layers.
    pub(super) fn copy_states(&self, StateCopy { from, to }: StateCopy) -> Result<()> {
        for states in self.states.iter().filter(|states| states.elem_count() > 0) {
            // A tensor cannot be assigned a part of itself.
            let between = Tensor::zeros((1, states.dim(1)?), DType::F32, &states.device())?;
            between.assign(&states.narrow(0, from, 1)?)?;
            states.narrow(0, to, 1)?.assign(&between)?;
        }
        Ok(())
    }
}

/// Replaces the entry `index`, or appends it.
fn put<T>(layers: &mut Vec<T>, index: usize, layer: T) {
    match layers.get_mut(index) {
        Some(old) => *old = layer,
        None => layers.push(layer),
    }
}
