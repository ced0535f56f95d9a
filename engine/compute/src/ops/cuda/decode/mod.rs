//! The operations of batched decoding on a GPU.
//!
//! ```text
//!   DecodeOps ─▶ Cuda ─┬─ linear      products with weights as they are stored
//!                      ├─ adapters    the tables of the adapters of layers
//!                      ├─ deferred    norms, gates and factors that kernels apply to their inputs
//!                      ├─ attention   the KV cache and attention over it
//!                      ├─ index       the choice of keys for indexed attention
//!                      └─ tasks       the division of attention among thread blocks
//! ```
//!
//! A copy from the CPU costs as much as a launch, so a pass makes none for each layer: adapters
//! are arguments of the kernels, and the tables of attention are copied once for all layers.
//!
//! Other threads may use the backend during a pass, to load an adapter. Each call makes the context
//! current in its thread, and all threads queue their work on one stream. A block of the arena is
//! freed only after its last kernel is queued, so that kernel runs before those of the next owner.

mod adapters;
mod attention;
mod deferred;
mod index;
mod linear;
mod tasks;

use fleetune_basics::Activation;

pub(super) use self::attention::PagedTables;
pub(super) use self::index::IndexTable;
use super::{Cuda, require_tensor};
use crate::Result;
use crate::ops::last_keys::LastKeys;
use crate::ops::sampling::{Samples, Task};
use crate::ops::{BatchedLinear, DecodeOps, DeferredRows, FusedOps, KvBlocks, PagedShape};
use crate::tensor::{DType, Tensor};

impl Cuda {
    /// Computes [`DecodeOps::paged_attention`] with queries that attend up to their `last` keys.
    pub(in crate::ops) fn paged_attention_until(
        &self,
        qkv: [&Tensor; 3],
        cache: &KvBlocks,
        shape: &PagedShape<'_>,
        last: &LastKeys,
    ) -> Result<Tensor> {
        attention::paged(self, qkv.map(|rows| rows.clone().into()), cache, shape, Some(last))
    }
}

impl DecodeOps for Cuda {
    fn storage(&self) -> DType {
        self.activations
    }

    fn fused(&self) -> Option<&dyn FusedOps> {
        Some(self)
    }

    fn linears(&self, x: &Tensor, layers: &[BatchedLinear<'_>]) -> Result<Vec<Tensor>> {
        self.linears_of(x.clone().into(), layers, None)
    }

    fn gated_rows(&self, activation: Activation, gate: &Tensor, up: &Tensor) -> Result<Tensor> {
        self.store_rows(DeferredRows::gated(activation, gate.clone(), up.clone()), None)
    }

    fn norm_rows(&self, x: &Tensor, weight: &Tensor, eps: f64) -> Result<Tensor> {
        let rows = DeferredRows::normed(x.clone(), Some(weight.clone()), 0.0, x.dim(1)?, eps);
        self.store_rows(rows, None)
    }

    fn kv_blocks(&self, blocks: usize, kv_heads: usize, head_dim: usize) -> Result<KvBlocks> {
        attention::kv_blocks(self, blocks, kv_heads, head_dim)
    }

    fn paged_attention(
        &self,
        qkv: [&Tensor; 3],
        cache: &KvBlocks,
        shape: &PagedShape<'_>,
    ) -> Result<Tensor> {
        self.attention_of(qkv.map(|rows| rows.clone().into()), cache, shape)
    }

    fn sample(&self, logits: &Tensor, tasks: &[Task<'_>]) -> Result<Samples> {
        require_tensor(logits.on_gpu()?, logits.dims(), &[DType::F32])?;
        super::sampling::sample(self, logits.on_gpu()?, tasks)
    }
}

impl FusedOps for Cuda {
    fn store_rows(&self, x: DeferredRows<'_>, sum: Option<&Tensor>) -> Result<Tensor> {
        deferred::store(self, x, sum)
    }

    fn linears_of(
        &self,
        x: DeferredRows<'_>,
        layers: &[BatchedLinear<'_>],
        sum: Option<&Tensor>,
    ) -> Result<Vec<Tensor>> {
        linear::linears(self, x, layers, sum)
    }

    fn attention_of(
        &self,
        qkv: [DeferredRows<'_>; 3],
        cache: &KvBlocks,
        shape: &PagedShape<'_>,
    ) -> Result<Tensor> {
        attention::paged(self, qkv, cache, shape, None)
    }
}
