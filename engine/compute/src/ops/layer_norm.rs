//! LayerNorm (arXiv 1607.06450) on any device. Its weight and bias are always frozen.

use super::gates::{FLOATS, check};
use super::{Backend, cpu_f32, cuda};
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
    let [_, width] = checked_dims(x, weight)?;
    check("a LayerNorm's bias", bias, &[width], &[DType::F32])?;
    match ops.device() {
        Device::Cpu => cpu_f32::layer_norm::forward(x, weight, bias, eps, ops.activations()),
        Device::Gpu(_) => cuda::layer_norm(x, weight, bias, eps, ops.activations()),
    }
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
