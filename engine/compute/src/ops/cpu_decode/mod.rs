//! The operations of decoding on the CPU (`docs/adr/0031`).
//!
//! ```text
//!   linear ─▶ base ─▶ integer   panels × inputs rounded to 8 bits
//!      │        └───▶ dots      all other weights, and LoRA's A   ─▶ lanes: AVX-512, AVX2, portable
//!   attention ──────▶ mix       scores, values, and LoRA's B
//! ```
//!
//! Every output is computed by one task of the `team`, in an order that depends only on the sizes of
//! the model. So a row has the same bits in any batch and on any number of threads.

#![expect(unsafe_code, reason = "vector instructions, and outputs that threads share")]

mod attention;
mod base;
mod dots;
mod experts;
mod grid;
mod index;
mod integer;
mod kernels;
pub(super) mod lanes;
mod linear;
mod mix;
mod operands;
mod probe;
mod rounded;
mod scratch;
pub(super) mod team;

use std::sync::{Arc, LazyLock};

use fleetune_basics::{Activation, KV_BLOCK_TOKENS};

use self::kernels::Kernels;
use self::operands::shaped;
use self::team::Team;
use super::cpu_math::{gated, layer_norm, pointwise, rms};
use super::{BatchedLinear, DecodeOps, KvBlocks, LastKeys, PagedShape, Pointwise};
use crate::quant::{Panels, QuantizedMatrix, Weight};
use crate::tensor::slices::{allocate_with, tensor, view};
use crate::tensor::{DType, Tensor};
use crate::{Result, threads};

/// Elements in a task of an activation and of a norm, which take about a microsecond.
const GATED_GRAIN: usize = 1 << 11;
const NORM_GRAIN: usize = 1 << 13;

/// The implementation of [`DecodeOps`] that both CPU backends use.
#[derive(Debug)]
pub struct CpuDecode {
    kernels: Kernels,
    team: Team,
}

impl CpuDecode {
    /// Returns the instance of this process, with as many threads as rayon has. It uses the fastest
    /// instruction set that computes a small case as the portable kernels do.
    pub(super) fn shared() -> &'static Self {
        static SHARED: LazyLock<CpuDecode> = LazyLock::new(|| {
            let expected = probe::results(&Kernels::PORTABLE);
            let agrees = |kernels: &Kernels| {
                let agrees = probe::results(kernels) == expected;
                if !agrees {
                    let name = kernels.name;
                    tracing::warn!(
                        "the {name} kernels give wrong results; decoding uses slower ones"
                    );
                }
                agrees
            };
            let kernels = Kernels::vectorized().into_iter().find(agrees);
            let kernels = kernels.unwrap_or(Kernels::PORTABLE);
            tracing::debug!(instructions = kernels.name, "decoding");
            CpuDecode { kernels, team: Team::new(threads::count()) }
        });
        &SHARED
    }

    /// Returns an instance with `threads` threads of its own for each instruction set of this CPU,
    /// from the fastest to the portable one. For tests and benchmarks.
    #[must_use]
    pub fn for_each_instruction_set(threads: usize) -> Vec<Self> {
        let sets = Kernels::vectorized().into_iter().chain([Kernels::PORTABLE]);
        sets.map(|kernels| Self { kernels, team: Team::new(threads) }).collect()
    }

    /// Calls `task` with every index below `tasks`, on the threads of decoding.
    pub(super) fn run(&self, tasks: usize, task: &(dyn Fn(usize) + Sync)) {
        self.team.run(tasks, task);
    }

    /// Computes [`DecodeOps::paged_attention`] up to last keys that were checked for the spans.
    pub(super) fn paged_attention_until(
        &self,
        qkv: [&Tensor; 3],
        cache: &KvBlocks,
        shape: &PagedShape<'_>,
        last: &LastKeys,
    ) -> Result<Tensor> {
        attention::paged_attention(&self.kernels, &self.team, qkv, cache, shape, Some(last))
    }

    /// Computes the LayerNorm of each row of `x`. All operands are f32, and their shapes were checked.
    pub(super) fn layer_norm(
        &self,
        x: &Tensor,
        weight: &Tensor,
        bias: &Tensor,
        eps: f64,
    ) -> Result<Tensor> {
        let (rows, width) = x.dims2()?;
        let (x, weight, bias) = (view(x)?, view(weight)?, view(bias)?);
        let (x, weight, bias) = (&*x, &*weight, &*bias);
        let task = |at: usize, y: &mut [f32]| {
            let mut centered = vec![0f32; width];
            for (y, x) in y.chunks_exact_mut(width).zip(x[at..].chunks_exact(width)) {
                layer_norm::forward_row(y, x, &mut centered, weight, bias, eps);
            }
        };
        let size = NORM_GRAIN.next_multiple_of(width);
        let (y, ()) = allocate_with(x.len(), |y| self.team.chunks(y, size, task));
        tensor(y, &[rows, width])
    }

    /// Returns `f` of each element of `x` (f32).
    pub(super) fn pointwise(&self, f: Pointwise, x: &Tensor) -> Result<Tensor> {
        let elements = view(x)?;
        let elements = &*elements;
        let task = |at: usize, y: &mut [f32]| pointwise::apply(f, y, &elements[at..]);
        let (y, ()) = allocate_with(elements.len(), |y| self.team.chunks(y, GATED_GRAIN, task));
        tensor(y, x.dims())
    }

    /// Returns the name of the instruction set.
    #[must_use]
    pub fn instruction_set(&self) -> &'static str {
        self.kernels.name
    }
}

impl DecodeOps for CpuDecode {
    fn storage(&self) -> DType {
        DType::F32
    }

    fn repack(&self, weight: Weight) -> Result<Weight> {
        let Weight::Quantized(matrix) = &weight else { return Ok(weight) };
        let (_, width) = matrix.dims2();
        let blocks = matrix.storage().as_gguf().filter(|blocks| blocks.dims2() == matrix.dims2());
        Ok(match blocks.and_then(Panels::new) {
            Some(panels) => Weight::Quantized(QuantizedMatrix::new(Arc::new(panels), width)),
            None => weight,
        })
    }

    fn linears(&self, x: &Tensor, layers: &[BatchedLinear<'_>]) -> Result<Vec<Tensor>> {
        linear::linears(&self.kernels, &self.team, x, layers)
    }

    fn gated_rows(&self, activation: Activation, gate: &Tensor, up: &Tensor) -> Result<Tensor> {
        let dims = gate.dims();
        let (gate, up) = (view(gate)?, shaped("an up projection", up, dims)?);
        let (gate, up) = (&*gate, &*up);
        let task = |at, y: &mut [f32]| gated::forward_slice(activation, y, &gate[at..], &up[at..]);
        let (y, ()) = allocate_with(gate.len(), |y| self.team.chunks(y, GATED_GRAIN, task));
        tensor(y, dims)
    }

    fn norm_rows(&self, x: &Tensor, weight: &Tensor, eps: f64) -> Result<Tensor> {
        let (rows, width) = x.dims2()?;
        let (x, weight) = (view(x)?, shaped("a norm's weight", weight, &[width])?);
        let (x, weight) = (&*x, &*weight);
        let task = |at, y: &mut [f32]| {
            for (y, x) in y.chunks_exact_mut(width).zip(x[at..].chunks_exact(width)) {
                rms::forward_row(y, x, weight, eps);
            }
        };
        let size = NORM_GRAIN.next_multiple_of(width.max(1));
        let (y, ()) = allocate_with(x.len(), |y| self.team.chunks(y, size, task));
        tensor(y, &[rows, width])
    }

    fn kv_blocks(&self, blocks: usize, kv_heads: usize, head_dim: usize) -> Result<KvBlocks> {
        let size = KV_BLOCK_TOKENS * kv_heads * head_dim;
        // The system provides a page when it is first written.
        let untouched =
            || tensor(allocate_with::<f32, ()>(blocks * size, |_| ()).0, &[blocks, size]);
        Ok(KvBlocks { keys: untouched()?, values: untouched()? })
    }

    fn paged_attention(
        &self,
        qkv: [&Tensor; 3],
        cache: &KvBlocks,
        shape: &PagedShape<'_>,
    ) -> Result<Tensor> {
        attention::paged_attention(&self.kernels, &self.team, qkv, cache, shape, None)
    }
}
