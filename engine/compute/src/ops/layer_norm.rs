//! LayerNorm (arXiv 1607.06450) on any device.

use super::gates::{FLOATS, check};
use super::{Backend, CpuDecode, cpu_f32, cuda};
use crate::tensor::{DType, Device, Tensor};
use crate::{EngineError, Result};

/// Checks the operands that both passes have, and returns the shape of `x`.
fn checked_dims(x: &Tensor, weight: &Tensor) -> Result<[usize; 2]> {
    let (rows, width) = x.dims2()?;
    if width == 0 {
        return Err(EngineError::internal("a LayerNorm of empty rows"));
    }
    check("a LayerNorm's input", x, &[rows, width], &FLOATS)?;
    check("a LayerNorm's weight", weight, &[width], &[DType::F32])?;
    Ok([rows, width])
}

/// Computes `y = (x − mean) · rstd · weight + bias` with `rstd = 1 / √(variance + eps)` for each row
/// of `x` (`[T, n]`, f32 or bf16). `weight` and `bias` are f32 `[n]`. Returns `y` in the dtype of
/// activations, and the statistics: `mean` and `rstd` of each row, f32 `[T, 2]`.
///
/// # Errors
/// For strided tensors, other shapes or dtypes, and if the device fails.
pub fn layer_norm(
    ops: &dyn Backend,
    x: &Tensor,
    weight: &Tensor,
    bias: &Tensor,
    eps: f64,
) -> Result<(Tensor, Tensor)> {
    forward(ops, x, weight, bias, eps, ops.activations())
}

/// Computes [`layer_norm()`] with `y` in `dtype`.
fn forward(
    ops: &dyn Backend,
    x: &Tensor,
    weight: &Tensor,
    bias: &Tensor,
    eps: f64,
    dtype: DType,
) -> Result<(Tensor, Tensor)> {
    let [_, width] = checked_dims(x, weight)?;
    check("a LayerNorm's bias", bias, &[width], &[DType::F32])?;
    match ops.device() {
        Device::Cpu => cpu_f32::layer_norm::forward(x, weight, bias, eps, dtype),
        Device::Gpu(_) => cuda::layer_norm(x, weight, bias, eps, dtype),
    }
}

/// Returns the `y` of [`layer_norm()`] for a decoding pass: in f32 from f32, and on the threads of
/// decoding.
///
/// # Errors
/// As [`layer_norm()`].
pub fn decode_layer_norm(
    ops: &dyn Backend,
    x: &Tensor,
    weight: &Tensor,
    bias: &Tensor,
    eps: f64,
) -> Result<Tensor> {
    let [_, width] = checked_dims(x, weight)?;
    check("a LayerNorm's bias", bias, &[width], &[DType::F32])?;
    match ops.device() {
        Device::Cpu => CpuDecode::shared().layer_norm(x, weight, bias, eps),
        Device::Gpu(_) => Ok(cuda::layer_norm(x, weight, bias, eps, DType::F32)?.0),
    }
}

/// Returns the gradient of [`layer_norm()`] for its weight: `Σ_t dy · (x − mean) · rstd`, f32 `[n]`. It
/// needs a temporary f32 tensor in the shape of `x`. The gradient for the bias is [`Backend::sum_rows`].
///
/// # Errors
/// As the forward pass.
pub fn layer_norm_dweight(ops: &dyn Backend, dy: &Tensor, x: &Tensor, eps: f64) -> Result<Tensor> {
    check("the gradient of a LayerNorm's output", dy, x.dims(), &FLOATS)?;
    let zeros = Tensor::zeros(x.dim(1)?, DType::F32, &ops.device())?;
    let (normalized, _) = forward(ops, x, &(&zeros + 1.0_f64)?, &zeros, eps, DType::F32)?;
    ops.dot_rows(dy, &normalized)
}

/// **Adds** the gradient of [`layer_norm()`] for its input to `dx`, in place. `dy` and `dx` have the
/// shape of `x` and are f32 or bf16.
///
/// # Errors
/// As the forward pass.
pub fn layer_norm_backward(
    ops: &dyn Backend,
    dy: &Tensor,
    x: &Tensor,
    weight: &Tensor,
    statistics: &Tensor,
    dx: &Tensor,
) -> Result<()> {
    let [rows, width] = checked_dims(x, weight)?;
    check("a LayerNorm's statistics", statistics, &[rows, 2], &[DType::F32])?;
    check("the gradient of a LayerNorm's output", dy, &[rows, width], &FLOATS)?;
    check("the gradient of a LayerNorm's input", dx, &[rows, width], &FLOATS)?;
    match ops.device() {
        Device::Cpu => cpu_f32::layer_norm::backward(dy, x, weight, statistics, dx),
        Device::Gpu(_) => cuda::layer_norm_backward(dy, x, weight, statistics, dx),
    }
}
