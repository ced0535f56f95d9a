//! Tensors of a model on a GPU that are kept in page-locked host memory. No result changes.

use std::sync::Arc;

use fleetune_compute::quant::{Bf16Tensor, QuantizedMatrix, Weight};
use fleetune_compute::tensor::{DType, Device, Tensor, slices};
use fleetune_spec::SavedActivations;
use fleetune_spec::vision::wanted_with_input;

use super::Model;
use crate::Result;
use crate::base::ModuleId;
use crate::trainable::Parameter;

impl Model {
    /// Makes the blocks that [`Self::memory_plan`] recomputes keep their inputs in host memory, and locks
    /// enough of it for passes of `tokens`. The model must be on its device and have its trainables.
    ///
    /// # Errors
    /// If the driver refuses the memory.
    pub fn offload_activations(&mut self, tokens: usize) -> Result<()> {
        let (graph, host) = (&self.graph, self.host_inputs.get_or_insert_default());
        let trains_tower = self.parameters.adapter.tower.trained_parts().any();
        let wanted = wanted_with_input(graph, trains_tower, |id| self.parameters.trained(id));
        for block in graph.lowest_block(&wanted)..graph.blocks.len() {
            if self.memory_plan.for_block(block, graph.blocks.len()) == SavedActivations::Input
                && let Some(input) = graph.offloadable_input(block).map(|id| graph.values[id.0])
            {
                host.buffer(block, tokens * input.rows * input.width, &self.ops.device())?;
            }
        }
        Ok(())
    }

    /// Keeps the same activations as `other`, in the same host memory. Their passes must not overlap.
    pub fn keep_activations_like(&mut self, other: &Self) {
        (self.memory_plan, self.host_inputs) = (other.memory_plan, other.host_inputs.clone());
    }

    /// Moves the frozen embedding from the CPU to host memory that the kernels of `device` read.
    /// [`Self::move_to_device`] then leaves it there. A trained or quantised embedding is not moved.
    ///
    /// # Errors
    /// If the driver refuses the memory.
    pub fn offload_embedding(&mut self, device: &Device) -> Result<()> {
        let embedding = &mut self.parameters.base.get_mut(ModuleId::EMBEDDING).weight;
        let Parameter::Frozen(_, weight) = embedding else { return Ok(()) };
        *weight = match &*weight {
            Weight::F32(value) => {
                let pinned = Tensor::pinned_zeros(value.shape(), DType::F32, device)?;
                pinned.overwrite(&slices::view_as::<f32>(value)?)?;
                Weight::F32(pinned)
            }
            Weight::Quantized(matrix) => {
                let Some(elements) = matrix.storage().as_bf16() else { return Ok(()) };
                let pinned = Tensor::pinned_zeros(matrix.dims2(), DType::BF16, device)?;
                pinned.overwrite(elements)?;
                Weight::Quantized(QuantizedMatrix::new(
                    Arc::new(Bf16Tensor(pinned)),
                    matrix.dims2().1,
                ))
            }
        };
        Ok(())
    }
}
