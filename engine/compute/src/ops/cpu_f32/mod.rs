//! The f32 CPU backend in plain Rust: loops over slices, parallelised by rayon, and GEMMs.
//!
//! It runs on every platform and is the reference for the other backends. Each operation has its
//! own file with forward and backward pass; this file only dispatches.

pub(super) mod attention;
mod cross_entropy;
mod entropy;
mod experts;
pub(super) mod layer_norm;
mod matmul;
pub(super) mod norm;
#[cfg(target_arch = "x86_64")]
mod packed;
pub(super) mod rope;
pub(super) mod rows;
mod streamed;
mod strides;
#[cfg(all(test, target_arch = "x86_64"))]
mod tests;
pub mod upcast;

use crate::tensor::{DType, Device, Tensor};
use fleetune_basics::Activation;
use half::bf16;

use self::matmul::Cores;
use super::cpu_math::{gated, tanh};
use super::{
    AttentionShape, Backend, CpuDecode, DecodeOps, DropoutMask, LowRank, Output, RopeDirection,
    Rotary,
};
use crate::Result;
use crate::quant::Weight;
use crate::tensor::slices::parallel_copy;

/// The f32 backend on the CPU.
#[derive(Clone, Copy, Debug, Default)]
pub struct F32Cpu;

/// Smallest number of tokens for a GEMM. Fewer are projected by dot products, because packing a
/// weight takes longer than reading it.
pub(super) const GEMM_TOKENS_MIN: usize = 4;

/// Returns zeros with as many rows as `x` and `width` columns.
fn zeros(x: &Tensor, width: usize) -> Result<Tensor> {
    Tensor::zeros((x.dim(0)?, width), DType::F32, &Device::Cpu)
}

impl Backend for F32Cpu {
    fn decoding(&self) -> &dyn DecodeOps {
        CpuDecode::shared()
    }

    fn copy_residual(&self, x: &Tensor) -> Result<Tensor> {
        parallel_copy(x)
    }

    fn recurrent(&self) -> &dyn super::RecurrentOps {
        &super::cpu_recurrent::CpuRecurrent
    }

    fn experts(&self) -> &dyn super::ExpertOps {
        &super::cpu_experts::CpuExperts::<experts::F32Products>::OPS
    }

    fn linear(
        &self,
        x: &Tensor,
        w: &Weight,
        low: Option<LowRank<'_>>,
        output: Output,
    ) -> Result<Tensor> {
        let y = match w {
            Weight::F32(w) if x.dim(0)? < GEMM_TOKENS_MIN => rows::project_few(x, w)?,
            Weight::F32(w) => matmul::matmul(x, &w.t()?, Cores::All)?,
            Weight::Quantized(w) if x.dim(0)? < GEMM_TOKENS_MIN => {
                rows::project_few_quantized(x, w)?
            }
            Weight::Quantized(w) => upcast::project(x, w).unwrap_or_else(|| {
                let y = zeros(x, w.dims2().0)?;
                w.tiles(|from, tile| matmul::project_into(&y, from, x, tile))?;
                Ok(y)
            })?,
        };
        if let Some(low) = low {
            self.add_low_rank(&y, low.c, &low.transposed()?)?;
        }
        self.write_output(y, output)
    }

    fn linear_dx(
        &self,
        dy: &Tensor,
        w: &Weight,
        low: Option<LowRank<'_>>,
        output: Output,
    ) -> Result<Tensor> {
        let dx = match w {
            Weight::F32(w) => matmul::matmul(dy, w, Cores::All)?,
            Weight::Quantized(w) => upcast::project_dx(dy, w).unwrap_or_else(|| {
                let dx = zeros(dy, w.dims2().1)?;
                w.tiles(|from, tile| matmul::add_project_dx(&dx, dy, from, tile))?;
                Ok(dx)
            })?,
        };
        if let Some(low) = low {
            self.add_low_rank(&dx, low.c, &low.scaled()?)?;
        }
        self.write_output(dx, output)
    }

    fn project_dw(&self, dy: &Tensor, x: &Tensor) -> Result<Tensor> {
        matmul::matmul(&dy.t()?, x, Cores::All)
    }

    fn add_project_dw(&self, sum: &Tensor, dy: &Tensor, x: &Tensor) -> Result<()> {
        matmul::add_matmul(sum, &dy.t()?, x)
    }

    fn add_low_rank(&self, y: &Tensor, c: &Tensor, m: &Tensor) -> Result<()> {
        matmul::add_matmul(y, c, m)
    }

    fn add(&self, sum: &Tensor, term: &Tensor) -> Result<()> {
        rows::add::<f32, f32>(sum, term)
    }

    fn add_bias(&self, y: &Tensor, bias: &Tensor) -> Result<()> {
        rows::add_bias::<f32>(y, bias)
    }

    fn sum_rows(&self, dy: &Tensor) -> Result<Tensor> {
        rows::sum::<f32>(dy)
    }

    fn scale(&self, y: &Tensor, factor: &Tensor) -> Result<()> {
        rows::scale::<f32>(y, factor)
    }

    fn dot_rows(&self, dy: &Tensor, y: &Tensor) -> Result<Tensor> {
        rows::dot_rows::<f32, f32>(dy, y)
    }

    fn dropout(&self, x: &Tensor, mask: &DropoutMask) -> Result<Tensor> {
        rows::dropout::<f32>(x, mask)
    }

    fn gather(&self, table: &Tensor, ids: &[u32]) -> Result<Tensor> {
        match table.dtype() {
            DType::BF16 => rows::gather::<bf16>(table, ids),
            _ => rows::gather::<f32>(table, ids),
        }
    }

    fn scatter_add(&self, dtable: &Tensor, ids: &[u32], dy: &Tensor) -> Result<()> {
        rows::scatter_add(dtable, ids, dy)
    }

    fn rms_norm(&self, x: &Tensor, weight: &Tensor, eps: f64) -> Result<(Tensor, Tensor)> {
        norm::forward::<f32, f32>(x, weight, eps)
    }

    fn rms_norm_backward(
        &self,
        dy: &Tensor,
        x: &Tensor,
        weight: &Tensor,
        rstd: &Tensor,
        dx: &Tensor,
        dweight: bool,
    ) -> Result<Option<Tensor>> {
        norm::backward::<f32, f32, f32>(dy, x, weight, rstd, dx)?;
        dweight.then(|| norm::backward_weight::<f32, f32>(dy, x, rstd)).transpose()
    }

    fn rotate(&self, x: &Tensor, rotary: &Rotary, direction: RopeDirection) -> Result<()> {
        rope::rotate::<f32>(x, rotary, direction)
    }

    fn gated(&self, activation: Activation, gate: &Tensor, up: &Tensor) -> Result<Tensor> {
        gated::forward::<f32>(activation, gate, up)
    }

    fn gated_backward(
        &self,
        activation: Activation,
        gate: &Tensor,
        up: &Tensor,
        dy: &Tensor,
    ) -> Result<(Tensor, Tensor)> {
        gated::backward::<f32>(activation, gate, up, dy)
    }

    fn soft_cap(&self, x: &Tensor, cap: f64) -> Result<()> {
        tanh::soft_cap(x, cap as f32)
    }

    fn soft_cap_backward(&self, dy: &Tensor, y: &Tensor, cap: f64) -> Result<()> {
        tanh::soft_cap_backward(dy, y, cap as f32)
    }

    fn attention(
        &self,
        q: &Tensor,
        k: &Tensor,
        v: &Tensor,
        shape: &AttentionShape<'_>,
    ) -> Result<(Tensor, Tensor)> {
        attention::forward(q, k, v, shape, None)
    }

    fn attention_backward(
        &self,
        dout: &Tensor,
        q: &Tensor,
        k: &Tensor,
        v: &Tensor,
        out: &Tensor,
        lse: &Tensor,
        shape: &AttentionShape<'_>,
    ) -> Result<(Tensor, Tensor, Tensor)> {
        attention::backward(dout, (q, k, v), out, lse, shape, None)
    }

    fn cross_entropy(&self, logits: &Tensor, targets: &[u32], smoothing: f64) -> Result<f64> {
        cross_entropy::forward(logits, targets, smoothing)
    }

    fn cross_entropy_backward(
        &self,
        logits: &Tensor,
        targets: &[u32],
        smoothing: f64,
        scale: f64,
    ) -> Result<f64> {
        cross_entropy::backward(logits, targets, smoothing, scale)
    }

    fn log_probs(&self, logits: &Tensor, targets: &[u32]) -> Result<Vec<f64>> {
        cross_entropy::log_probs(logits, targets)
    }

    fn log_probs_backward(&self, logits: &Tensor, targets: &[u32], dlogps: &[f64]) -> Result<()> {
        cross_entropy::log_probs_backward(logits, targets, dlogps)
    }

    fn log_collisions(&self, logits: &Tensor) -> Result<Vec<f64>> {
        cross_entropy::log_collisions(logits)
    }

    fn entropies(&self, logits: &Tensor) -> Result<Vec<f64>> {
        entropy::forward(logits)
    }

    fn entropies_backward(&self, logits: &Tensor, dentropies: &[f64]) -> Result<()> {
        entropy::backward(logits, dentropies)
    }
}
