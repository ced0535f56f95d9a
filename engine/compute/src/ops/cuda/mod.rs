//! The operations on an NVIDIA GPU, by the kernels in `engine/compute/kernels`.
//!
//! ```text
//!   Backend ─▶ Cuda ─┬─ gemm         products: tensor cores for bf16, otherwise f32
//!                    ├─ tiling       the blocks of a product
//!                    ├─ joined       narrow products with a common factor, as one
//!                    ├─ cublas       products by NVIDIA's library, if it was asked for
//!                    ├─ attention    fused, forward and backward
//!                    ├─ rows, layer_norm, losses, elementwise, pointwise, gates
//!                    ├─ quantized    weights in 4 and 8 bits, dequantised for a product
//!                    ├─ decode       the operations of batched decoding
//!                    ├─ experts      routing and grouped products of a mixture of experts
//!                    ├─ sampling     the choice of tokens from logits
//!                    ├─ recurrent    convolutions, the delta rule, state spaces
//!                    └─ optimizer
//! ```
//!
//! Activations are bf16 or f32. The residual stream, sums, norms and losses are always f32, as in
//! [`Bf16Cpu`](super::Bf16Cpu).
//!
//! Each operation has a [spot check](crate::gpu::spot_check): beside its launch, or in a module `check`.

mod attended;
mod attention;
pub mod cublas;
mod decode;
mod elementwise;
mod experts;
mod gates;
mod gemm;
mod joined;
mod layer_norm;
mod losses;
mod optimizer;
mod pointwise;
mod quantized;
mod recurrent;
mod rows;
mod sampling;
mod sight;
pub mod streamed;
#[cfg(test)]
mod tests;
mod tiling;

use std::any::Any;
use std::sync::{Arc, OnceLock};

use fleetune_basics::{Activation, ByteSize, TensorCores};
use parking_lot::Mutex;

use self::attention::Examples;
use self::decode::{IndexTable, PagedTables};
pub(super) use self::experts::GpuRoutes;
use self::gemm::{Operand, Target};
pub(super) use self::layer_norm::{layer_norm, layer_norm_backward};
pub(super) use self::losses::{log_probs_backward, queue_row_op};
use self::optimizer::CodeTables;
pub(super) use self::pointwise::{pointwise, pointwise_backward};
use self::recurrent::SpanTable;
use self::tiling::GemmLayout;
use super::last_keys::LastKeys;
use super::{
    AttentionShape, Backend, DecodeOps, DropoutMask, F32Cpu, LowRank, Output, RecurrentOps,
    RopeDirection, Rotary, RowOp,
};
use crate::gpu::{Cublas, Gpu};
use crate::memory::Counter;
use crate::optim::{Adafactor, Rounding, Step, TensorUpdate};
use crate::quant::Weight;
use crate::tensor::{DType, Device, GpuTensor, Tensor};
use crate::{EngineError, Result};

/// The backend of a GPU, which stores its tensors.
#[derive(Debug)]
pub struct Cuda {
    /// cuBLAS, opened for the first aligned bf16 GEMM. It is dropped before the context it uses.
    cublas: OnceLock<Option<Cublas>>,
    gpu: Arc<Gpu>,
    /// Dtype of activations: f32 or bf16.
    activations: DType,
    tensor_cores: Option<TensorCores>,
    /// The examples of the last attention operation, for each height of tiles; those of all layers of
    /// a pass are the same.
    examples: Mutex<Vec<Arc<Examples>>>,
    paged: PagedTables,
    spans: SpanTable,
    index: IndexTable,
    /// Code tables of 8-bit moments, copied to the GPU at first use.
    code_tables: OnceLock<[CodeTables; 2]>,
}

impl Cuda {
    /// Creates the backend of an open GPU. `activations` is f32 or bf16.
    #[must_use]
    pub fn new(gpu: Arc<Gpu>, activations: DType) -> Self {
        let (code_tables, cublas) = (OnceLock::new(), OnceLock::new());
        let (examples, paged, spans, index) = Default::default();
        let tensor_cores = gpu.tensor_cores();
        Self { gpu, activations, tensor_cores, examples, paged, spans, index, code_tables, cublas }
    }

    /// Returns `ops` if it is this backend.
    pub(super) fn of(ops: &dyn Backend) -> Option<&Self> {
        ops.as_any()?.downcast_ref()
    }

    /// Returns the GPU.
    #[must_use]
    pub fn gpu(&self) -> &Arc<Gpu> {
        &self.gpu
    }

    /// Computes [`Backend::attention`] with queries that attend up to their `last` keys.
    pub(super) fn attention_until(
        &self,
        [q, k, v]: [&Tensor; 3],
        shape: &AttentionShape<'_>,
        last: &LastKeys,
    ) -> Result<(Tensor, Tensor)> {
        attention::forward(self, [q.on_gpu()?, k.on_gpu()?, v.on_gpu()?], shape, Some(last))
    }

    /// Returns the gradients of q, k and v for [`Self::attention_until`].
    pub(super) fn attention_until_backward(
        &self,
        dout: &Tensor,
        [q, k, v]: [&Tensor; 3],
        out: &Tensor,
        lse: &Tensor,
        shape: &AttentionShape<'_>,
        last: &LastKeys,
    ) -> Result<[Tensor; 3]> {
        let qkv = [q.on_gpu()?, k.on_gpu()?, v.on_gpu()?];
        let of_forward = [dout.on_gpu()?, out.on_gpu()?, lse.on_gpu()?];
        let (dq, dk, dv) = attention::backward(self, qkv, of_forward, shape, Some(last))?;
        Ok([dq, dk, dv])
    }

    /// Implements [`linear_gated`](super::fused_products::linear_gated).
    pub(super) fn linear_gated(
        &self,
        (activation, gate): (Activation, &Tensor),
        (x, w): (&Tensor, &Weight),
        low: Option<LowRank<'_>>,
        keeps_up: bool,
    ) -> Result<(Tensor, Option<Tensor>)> {
        let (main, low) = ((x.on_gpu()?, w), low_rank_factors(low)?);
        let (y, up) = self.multiply_and_gate(activation, gate.on_gpu()?, main, low, keeps_up)?;
        Ok((y.into(), up.map(Tensor::from)))
    }

    /// Returns whether tensor cores multiply tensors of this dtype.
    fn uses_tensor_cores(&self, dtype: DType) -> bool {
        dtype == DType::BF16 && self.tensor_cores.is_some()
    }

    /// Returns whether tensor cores multiply in fp16, for which the kernels scale their factors.
    fn scales_factors(&self) -> bool {
        self.tensor_cores == Some(TensorCores::Fp16)
    }

    /// Drops the tables that operations keep on the GPU.
    pub(crate) fn clear_caches(&mut self) {
        self.examples.get_mut().clear();
        self.paged = PagedTables::default();
        self.spans = SpanTable::default();
        self.index = IndexTable::default();
        self.code_tables.take();
    }

    /// Creates a tensor whose elements are unspecified.
    fn new_tensor(&self, dims: &[usize], dtype: DType) -> Result<GpuTensor> {
        GpuTensor::uninitialized(&self.gpu, dims, dtype)
    }

    /// Returns the destination of a result and whether the result is added to it.
    fn destination(&self, dims: &[usize], output: Output) -> Result<(GpuTensor, bool)> {
        Ok(match output {
            Output::New => (self.new_tensor(dims, self.activations)?, false),
            Output::F32 => (self.new_tensor(dims, DType::F32)?, false),
            Output::Accumulate(sum) => {
                require_tensor(sum.on_gpu()?, dims, &[DType::F32])?;
                (sum.on_gpu()?.clone(), true)
            }
        })
    }

    /// Computes `x · op(w) + c · op(m)` for [`Backend::linear`] and [`Backend::linear_dx`].
    fn project_into(
        &self,
        factors: GemmLayout,
        x: &Tensor,
        w: &Weight,
        low: Option<LowRank<'_>>,
        output: Output,
    ) -> Result<Tensor> {
        let columns = w.dims()[if factors == GemmLayout::Nt { 0 } else { 1 }];
        let (out, accumulate) = self.destination(&[x.dim(0)?, columns], output)?;
        self.project_to(factors, x, w, low, Target::new(&out, accumulate))
    }

    /// Computes [`Self::project_into`] for a target of the result's shape, and returns the result.
    fn project_to(
        &self,
        factors: GemmLayout,
        x: &Tensor,
        w: &Weight,
        low: Option<LowRank<'_>>,
        to: Target<'_>,
    ) -> Result<Tensor> {
        self.multiply_by_weight(factors, (x.on_gpu()?, w), low_rank_factors(low)?, to)?;
        Ok(to.out.clone().into())
    }
}

/// Returns the two factors of a low-rank term.
fn low_rank_factors(low: Option<LowRank<'_>>) -> Result<Option<(&GpuTensor, Operand<'_>)>> {
    let Some(LowRank { c, m, scale }) = low else { return Ok(None) };
    Ok(Some((c.on_gpu()?, Operand { data: m.on_gpu()?, scale: scale as f32 })))
}

/// Returns an error unless the tensor is contiguous, of the given shape and of one of `dtypes`: a
/// kernel would read out of bounds.
fn require_tensor(tensor: &GpuTensor, dims: &[usize], dtypes: &[DType]) -> Result<()> {
    let contiguous = tensor.layout().is_contiguous();
    let fits = tensor.dims() == dims && dtypes.contains(&tensor.dtype()) && contiguous;
    require(fits, || {
        let (found, dtype) = (tensor.dims(), tensor.dtype());
        let order = if contiguous { "contiguous" } else { "strided" };
        format!(
            "a {order} tensor {found:?} of {dtype:?}, expected contiguous {dims:?} of {dtypes:?}"
        )
    })
}

/// Returns an internal error with `text` unless `condition` holds.
fn require(condition: bool, text: impl FnOnce() -> String) -> Result<()> {
    if condition { Ok(()) } else { Err(EngineError::internal(text())) }
}

/// Returns an error unless there are `count` ids, all below `limit`.
fn ids_within(ids: &[u32], count: usize, limit: usize) -> Result<()> {
    require(ids.len() == count, || format!("{} ids for {count} rows", ids.len()))?;
    let beyond = ids.iter().find(|id| **id as usize >= limit);
    require(beyond.is_none(), || format!("id {beyond:?} of a table of {limit} rows"))
}

/// Element types of activations and of the residual stream.
const FLOATS: [DType; 2] = [DType::F32, DType::BF16];

impl Backend for Cuda {
    fn as_any(&self) -> Option<&dyn Any> {
        Some(self)
    }

    fn activations(&self) -> DType {
        self.activations
    }

    fn device(&self) -> Device {
        Device::Gpu(self.gpu.clone())
    }

    fn counter(&self) -> Option<Arc<dyn Counter>> {
        Some(self.gpu.clone())
    }

    fn device_name(&self) -> &str {
        self.gpu.name()
    }

    fn reserve(&self, bytes: u64) -> Result<()> {
        self.gpu.reserve(bytes)
    }

    fn preallocate(&self, bytes: u64) -> Result<()> {
        self.gpu.preallocate(bytes)
    }

    fn recurrent(&self) -> &dyn RecurrentOps {
        self
    }

    fn free_memory(&self) -> Result<Option<ByteSize>> {
        self.gpu.free().map(Some)
    }

    fn decoding(&self) -> &dyn DecodeOps {
        self
    }

    fn gates(&self) -> &dyn super::GateOps {
        self
    }

    fn on_device(&self, weight: &Weight) -> Result<Weight> {
        quantized::on_device(self, weight)
    }

    fn experts(&self) -> &dyn super::ExpertOps {
        self
    }

    fn linear(
        &self,
        x: &Tensor,
        w: &Weight,
        low: Option<LowRank<'_>>,
        output: Output,
    ) -> Result<Tensor> {
        self.project_into(GemmLayout::Nt, x, w, low, output)
    }

    fn linear_onto(
        &self,
        x: &Tensor,
        w: &Weight,
        low: Option<LowRank<'_>>,
        residual: &Tensor,
    ) -> Result<Tensor> {
        let (dims, residual) = ([x.dim(0)?, w.dims()[0]], residual.on_gpu()?.contiguous()?);
        require_tensor(&residual, &dims, &[DType::F32])?;
        let out = self.new_tensor(&dims, DType::F32)?;
        self.project_to(GemmLayout::Nt, x, w, low, Target { out: &out, addend: Some(&residual) })
    }

    fn linear_dx(
        &self,
        dy: &Tensor,
        w: &Weight,
        low: Option<LowRank<'_>>,
        output: Output,
    ) -> Result<Tensor> {
        self.project_into(GemmLayout::Nn, dy, w, low, output)
    }

    fn project_dx_scaled(&self, dy: &Tensor, w: &Tensor, scale: f64) -> Result<Tensor> {
        let out = self.new_tensor(&[dy.dim(0)?, w.dim(1)?], self.activations)?;
        let main = (dy.on_gpu()?, Operand { data: w.on_gpu()?, scale: scale as f32 });
        self.multiply(GemmLayout::Nn, main, None, &out, false)?;
        Ok(out.into())
    }

    fn project_dw(&self, dy: &Tensor, x: &Tensor) -> Result<Tensor> {
        self.project_dw_scaled(dy, x, 1.0)
    }

    fn project_dw_scaled(&self, dy: &Tensor, x: &Tensor, scale: f64) -> Result<Tensor> {
        let out = self.new_tensor(&[dy.dim(1)?, x.dim(1)?], DType::F32)?;
        let main = (dy.on_gpu()?, Operand { data: x.on_gpu()?, scale: scale as f32 });
        self.multiply(GemmLayout::Tn, main, None, &out, false)?;
        Ok(out.into())
    }

    fn add_project_dw(&self, sum: &Tensor, dy: &Tensor, x: &Tensor) -> Result<()> {
        let sum = sum.on_gpu()?;
        require_tensor(sum, &[dy.dim(1)?, x.dim(1)?], &[DType::F32])?;
        let main = (dy.on_gpu()?, Operand::from(x.on_gpu()?));
        self.multiply(GemmLayout::Tn, main, None, sum, true)
    }

    fn project_each(&self, x: &Tensor, ws: &[&Tensor]) -> Result<Vec<Tensor>> {
        joined::project(self, x, ws)
    }

    fn project_dw_each(&self, dys: &[&Tensor], x: &Tensor) -> Result<Vec<Tensor>> {
        joined::project_dw(self, dys, x)
    }

    fn add_low_rank(&self, y: &Tensor, c: &Tensor, m: &Tensor) -> Result<()> {
        let main = (c.on_gpu()?, Operand::from(m.on_gpu()?));
        self.multiply(GemmLayout::Nn, main, None, y.on_gpu()?, true)
    }

    fn add(&self, sum: &Tensor, term: &Tensor) -> Result<()> {
        elementwise::add(sum.on_gpu()?, term.on_gpu()?)
    }

    fn add_bias(&self, y: &Tensor, bias: &Tensor) -> Result<()> {
        elementwise::by_columns("add_bias", F32Cpu::add_bias, y.on_gpu()?, bias.on_gpu()?)
    }

    fn sum_rows(&self, dy: &Tensor) -> Result<Tensor> {
        rows::reduce(self, "sum_rows", &[dy.on_gpu()?])
    }

    fn scale(&self, y: &Tensor, factor: &Tensor) -> Result<()> {
        elementwise::by_columns("scale_columns", F32Cpu::scale, y.on_gpu()?, factor.on_gpu()?)
    }

    fn dot_rows(&self, dy: &Tensor, y: &Tensor) -> Result<Tensor> {
        rows::reduce(self, "dot_rows", &[dy.on_gpu()?, y.on_gpu()?])
    }

    fn dora_norms(
        &self,
        squares: &Tensor,
        [b, across, within]: [&Tensor; 3],
        scaling: f64,
    ) -> Result<[Tensor; 2]> {
        let factors = [b.on_gpu()?, across.on_gpu()?, within.on_gpu()?];
        rows::dora_norms(self, squares.on_gpu()?, factors, scaling)
    }

    fn dropout(&self, x: &Tensor, mask: &DropoutMask) -> Result<Tensor> {
        elementwise::dropout(self, x.on_gpu()?, mask)
    }

    fn add_noise(&self, x: &Tensor, key: [u8; 32], reach: &[f32]) -> Result<()> {
        elementwise::add_noise(self, x.on_gpu()?, key, reach)
    }

    fn sum_of_squares(&self, tensors: &[&Tensor]) -> Result<f64> {
        let tensors = tensors.iter().map(|tensor| tensor.on_gpu()).collect::<Result<Vec<_>>>()?;
        rows::sum_of_squares(self, &tensors)
    }

    fn gather(&self, table: &Tensor, ids: &[u32]) -> Result<Tensor> {
        rows::gather(self, table.on_gpu()?, ids, DType::F32)
    }

    fn scatter_add(&self, dtable: &Tensor, ids: &[u32], dy: &Tensor) -> Result<()> {
        rows::scatter_add(self, dtable.on_gpu()?, ids, dy.on_gpu()?)
    }

    fn rms_norm(&self, x: &Tensor, weight: &Tensor, eps: f64) -> Result<(Tensor, Tensor)> {
        rows::rms_norm(self, x.on_gpu()?, weight.on_gpu()?, eps)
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
        let (dy, x, rstd) = (dy.on_gpu()?, x.on_gpu()?, rstd.on_gpu()?);
        rows::rms_norm_backward(dy, x, weight.on_gpu()?, rstd, dx.on_gpu()?)?;
        dweight.then(|| rows::rms_norm_backward_weight(self, dy, x, rstd)).transpose()
    }

    fn rotate(&self, x: &Tensor, rotary: &Rotary, direction: RopeDirection) -> Result<()> {
        elementwise::rotate(self, x.on_gpu()?, rotary, direction)
    }

    fn gated(&self, activation: Activation, gate: &Tensor, up: &Tensor) -> Result<Tensor> {
        elementwise::gated(self, activation, [gate.on_gpu()?, up.on_gpu()?])
    }

    fn gated_backward(
        &self,
        activation: Activation,
        gate: &Tensor,
        up: &Tensor,
        dy: &Tensor,
    ) -> Result<(Tensor, Tensor)> {
        let operands = [gate.on_gpu()?, up.on_gpu()?, dy.on_gpu()?];
        let new = || self.new_tensor(gate.dims(), self.activations);
        let (dgate, dup) = (new()?, new()?);
        elementwise::gated_backward(activation, operands, [&dgate, &dup], None)?;
        Ok((dgate.into(), dup.into()))
    }

    fn gated_backward_in_place(
        &self,
        activation: Activation,
        gate: &Tensor,
        up: &Tensor,
        dy: Tensor,
    ) -> Result<(Tensor, Tensor)> {
        let operands = [gate.on_gpu()?, up.on_gpu()?, dy.on_gpu()?];
        let dgate = self.new_tensor(gate.dims(), self.activations)?;
        elementwise::gated_backward(activation, operands, [&dgate, dy.on_gpu()?], None)?;
        Ok((dgate.into(), dy))
    }

    fn gated_linear_dx(
        &self,
        activation: Activation,
        gate: &Tensor,
        up: Tensor,
        dy: &Tensor,
        w: &Weight,
        low: Option<LowRank<'_>>,
    ) -> Result<[Tensor; 3]> {
        let (operands, main) = ([gate.on_gpu()?, up.on_gpu()?], (dy.on_gpu()?, w));
        let [dgate, dup] =
            self.multiply_gated(activation, operands, main, low_rank_factors(low)?)?;
        Ok([dgate.into(), dup.into(), up])
    }

    fn soft_cap(&self, x: &Tensor, cap: f64) -> Result<()> {
        elementwise::soft_cap(x.on_gpu()?, cap as f32)
    }

    fn soft_cap_backward(&self, dy: &Tensor, y: &Tensor, cap: f64) -> Result<()> {
        elementwise::soft_cap_backward(dy.on_gpu()?, y.on_gpu()?, cap as f32)
    }

    fn attention(
        &self,
        q: &Tensor,
        k: &Tensor,
        v: &Tensor,
        shape: &AttentionShape<'_>,
    ) -> Result<(Tensor, Tensor)> {
        attention::forward(self, [q.on_gpu()?, k.on_gpu()?, v.on_gpu()?], shape, None)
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
        let qkv = [q.on_gpu()?, k.on_gpu()?, v.on_gpu()?];
        attention::backward(self, qkv, [dout.on_gpu()?, out.on_gpu()?, lse.on_gpu()?], shape, None)
    }

    fn cross_entropy(&self, logits: &Tensor, targets: &[u32], smoothing: f64) -> Result<f64> {
        Ok(losses::of_rows(self, logits, RowOp::CrossEntropy { targets, smoothing })?.iter().sum())
    }

    fn cross_entropy_backward(
        &self,
        logits: &Tensor,
        targets: &[u32],
        smoothing: f64,
        scale: f64,
    ) -> Result<f64> {
        let op = RowOp::CrossEntropyBackward { targets, smoothing, scale };
        Ok(losses::of_rows(self, logits, op)?.iter().sum())
    }

    fn log_probs(&self, logits: &Tensor, targets: &[u32]) -> Result<Vec<f64>> {
        losses::of_rows(self, logits, RowOp::LogProbs { targets })
    }

    fn log_probs_backward(&self, logits: &Tensor, targets: &[u32], dlogps: &[f64]) -> Result<()> {
        log_probs_backward([logits.on_gpu()?; 2], targets, dlogps)
    }

    fn log_collisions(&self, logits: &Tensor) -> Result<Vec<f64>> {
        losses::of_rows(self, logits, RowOp::LogCollisions)
    }

    fn entropies(&self, logits: &Tensor) -> Result<Vec<f64>> {
        losses::of_rows(self, logits, RowOp::Entropies)
    }

    fn entropies_backward(&self, logits: &Tensor, dentropies: &[f64]) -> Result<()> {
        losses::entropies_backward(logits.on_gpu()?, dentropies)
    }

    fn update(&self, tensors: &[TensorUpdate]) -> Result<()> {
        optimizer::update(self, tensors)
    }

    fn adafactor(
        &self,
        step: &Step,
        rounding: Rounding,
        values: &Tensor,
        grads: &Tensor,
        moment: &Adafactor,
    ) -> Result<()> {
        optimizer::adafactor(self, step, rounding, [values.on_gpu()?, grads.on_gpu()?], moment)
    }
}
