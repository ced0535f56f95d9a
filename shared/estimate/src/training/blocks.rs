//! Memory of the forward and the backward pass of each block, under any plan.
//!
//! A block's memory does not depend on the activations that others keep. So one walk for each level of
//! checkpointing gives the memory of all plans.

use std::cell::OnceCell;

use fleetune_shared::model_spec::ModuleId;
use fleetune_shared::{MemoryPlan, SavedActivations};

use crate::walk::{Pass, Usage, Walk};

/// Memory of one block, with the activations of the blocks below.
#[derive(Clone, Copy, Debug)]
pub(super) struct BlockUsage {
    /// Bytes of activations before its forward pass.
    before: u64,
    /// Bytes of activations after it.
    pub(super) after: u64,
    pub(super) forward: Usage,
    /// `None` if the backward pass ends above the block.
    pub(super) backward: Option<Usage>,
}

/// The blocks of a training pass.
pub(super) struct Blocks<'a> {
    pub(super) pass: Pass<'a>,
    /// Lowest block that the backward pass reaches.
    pub(super) lowest: usize,
    /// Whether the gradient of each value is needed.
    wanted: Vec<bool>,
    /// Memory if all blocks keep the same, by [`SavedActivations`].
    uniform: [OnceCell<Vec<BlockUsage>>; 3],
}

impl<'a> Blocks<'a> {
    /// With `reaches_tower`, the backward pass computes the input's gradient in any case.
    pub(super) fn new(pass: Pass<'a>, reaches_tower: bool) -> Self {
        let learns = |id: usize| pass.tunings[id].is_trained || pass.tunings[id].adapter.is_some();
        let wanted =
            pass.graph.wanted(reaches_tower || learns(ModuleId::EMBEDDING.0), |id| learns(id.0));
        Self { lowest: pass.graph.lowest_block(&wanted), pass, wanted, uniform: Default::default() }
    }

    /// Returns the memory of each block under `plan`, from the lowest up.
    pub(super) fn under(&self, plan: &MemoryPlan) -> Vec<BlockUsage> {
        let (blocks, mut below) = (self.pass.graph.blocks.len(), None);
        let of_block = |index| {
            let kept = plan.for_block(index, blocks);
            let alike = self.uniform[kept as usize].get_or_init(|| self.walk(kept))[index];
            let before = below.unwrap_or(alike.before);
            let moved = |bytes: u64| bytes + before - alike.before;
            let usage = |it: Usage| Usage { activations: moved(it.activations), ..it };
            below = Some(moved(alike.after));
            BlockUsage {
                before,
                after: moved(alike.after),
                forward: usage(alike.forward),
                backward: alike.backward.map(usage),
            }
        };
        (0..blocks).map(of_block).collect()
    }

    fn walk(&self, kept: SavedActivations) -> Vec<BlockUsage> {
        let mut walk = Walk::new(&self.pass);
        let forward = |index| {
            let before = walk.activations();
            let forward = walk.forward(index, (index >= self.lowest).then_some(kept));
            BlockUsage { before, after: walk.activations(), forward, backward: None }
        };
        let mut blocks: Vec<_> = (0..self.pass.graph.blocks.len()).map(forward).collect();
        walk.reverse(self.wanted.clone());
        for (index, block) in blocks.iter_mut().enumerate().skip(self.lowest).rev() {
            block.backward = Some(walk.backward(index, kept));
        }
        blocks
    }
}
