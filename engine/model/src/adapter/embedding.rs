//! LoRA for the token embedding.

use fleetune_compute::ops::{Backend, Output};
use fleetune_compute::quant::Weight;
use fleetune_compute::tensor::Tensor;

use super::{LoraLayer, TensorKind, key};
use crate::Result;
use crate::trainable::{Role, Trainable};

/// `y = E[id] + s·(A[:, id])ᵀ·Bᵀ`, with PEFT's shapes. It has no dropout.
#[derive(Debug)]
pub(crate) struct EmbeddingLora {
    /// `[r, V]`.
    pub(crate) a: Trainable,
    /// `[H, r]`.
    pub(crate) b: Trainable,
    pub(crate) scaling: f64,
}

impl EmbeddingLora {
    pub(crate) fn new(module: &str, layer: LoraLayer) -> Self {
        let of = |half, value| Trainable::of(Role::LoraEmbedding, key(module, half), value);
        let LoraLayer { a, b, scaling, .. } = layer;
        Self { a: of(TensorKind::EmbeddingA, a), b: of(TensorKind::EmbeddingB, b), scaling }
    }

    /// Returns `(A[:, ids])ᵀ`, `[T, r]`.
    fn lora_a_forward(&self, ops: &dyn Backend, ids: &[u32]) -> Result<Tensor> {
        ops.gather(&self.a.value.t()?.contiguous()?, ids)
    }

    /// Adds the low-rank term to `y`, the embeddings of `ids`.
    pub(crate) fn forward(&self, ops: &dyn Backend, ids: &[u32], y: &Tensor) -> Result<()> {
        let b = (self.b.value.t()?.contiguous()? * self.scaling)?;
        ops.add_low_rank(y, &self.lora_a_forward(ops, ids)?, &b)
    }

    /// Adds to the gradients of A and B; `dy` is `[T, H]`.
    pub(crate) fn backward(&mut self, ops: &dyn Backend, ids: &[u32], dy: &Tensor) -> Result<()> {
        let low = (self.lora_a_forward(ops, ids)? * self.scaling)?;
        let b = Weight::F32(self.b.value.clone());
        let dlow = (ops.linear_dx(dy, &b, None, Output::F32)? * self.scaling)?;
        let da = self.a.value.t()?.contiguous()?.zeros_like()?;
        ops.scatter_add(&da, ids, &dlow)?;
        self.a.accumulate(ops, da.t()?.contiguous()?)?;
        self.b.accumulate(ops, ops.project_dw(dy, &low)?)
    }
}
