//! Lowest blocks of a model on a GPU, whose frozen weights stay in host memory. No result changes.
//!
//! A pass calls [`Base::fetch`](crate::base::Base::fetch) before each block. The forward pass leaves the
//! highest of these blocks in the slot and the backward pass the lowest, so neither is copied twice.

use std::collections::BTreeSet;
use std::sync::Arc;

use fleetune_compute::ops::Backend;
use fleetune_compute::ops::cuda::streamed::{StreamedBlock, to_host};
use fleetune_compute::quant::Weight;
use fleetune_spec::ModelSpec;
use fleetune_spec::model_spec::graph::live::Graph;

use crate::trainable::Parameter;
use crate::{EngineError, Model, Result};

/// Place of each weight while a model loads.
pub(crate) struct Destinations<'a> {
    ops: &'a dyn Backend,
    streamed: BTreeSet<String>,
}

impl<'a> Destinations<'a> {
    pub(crate) fn new(ops: &'a dyn Backend, spec: &ModelSpec, streamed_blocks: usize) -> Self {
        let graph = Graph::shared(spec);
        let ids = (0..streamed_blocks).flat_map(|block| graph.streamed_modules(block));
        Self { ops, streamed: ids.map(|id| graph.modules[id].weight_name()).collect() }
    }

    /// Moves a weight to the device. That of a streamed block goes on to host memory at once.
    pub(crate) fn place(&self, name: &str, weight: &Weight) -> Result<Weight> {
        let weight = self.ops.on_device(weight)?;
        if self.streamed.contains(name) { to_host(&weight) } else { Ok(weight) }
    }
}

impl Model {
    /// Makes the blocks that it was loaded to stream share a slot on the GPU of `ops`, once.
    pub(crate) fn begin_streaming(&mut self, ops: &dyn Backend) -> Result<()> {
        let count = std::mem::take(&mut self.blocks_to_stream);
        if count == 0 {
            return Ok(());
        }
        let (graph, modules) = (&self.graph, &mut self.parameters.base.modules);
        let block_of =
            |id| (0..count).find(|block| graph.streamed_modules(*block).any(|it| it == id));
        let mut blocks = Vec::from_iter((0..count).map(|_| Vec::new()));
        for (id, module) in modules.iter_mut().enumerate() {
            let Some(block) = block_of(id) else { continue };
            let Parameter::Frozen(_, weight) = &mut module.weight else {
                return Err(EngineError::internal("a trained weight in a streamed block"));
            };
            // An adapter may have needed it on the CPU.
            *weight = to_host(&ops.on_device(weight)?)?;
            blocks[block].push(weight);
        }
        for (number, block) in StreamedBlock::share_slot(&mut blocks)?.into_iter().enumerate() {
            let block = Arc::new(block);
            graph
                .streamed_modules(number)
                .for_each(|id| modules[id].streamed = Some(block.clone()));
        }
        Ok(())
    }
}
