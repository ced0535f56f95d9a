//! Applies a [`Pointwise`] function, or its derivative, on any device.

use super::gates::{FLOATS, check};
use super::{Backend, CpuDecode, Pointwise, cpu_math, cuda};
use crate::tensor::{Device, Tensor};
use crate::{EngineError, Result};

fn check_input(f: Pointwise, x: &Tensor) -> Result<()> {
    if let Pointwise::Clamp { min, max } = f
        && (min.is_nan() || max.is_nan())
    {
        let why = format!("the model clamps to the bounds {min} and {max}, expected numbers");
        return Err(EngineError::input(why));
    }
    check("the input of a pointwise function", x, x.dims(), &FLOATS)
}

/// Returns `f` of each element of `x` (f32 or bf16), in the shape and dtype of `x`.
///
/// # Errors
/// If `x` is strided or has another dtype, if a bound is NaN, or if the device fails.
pub fn pointwise(ops: &dyn Backend, f: Pointwise, x: &Tensor) -> Result<Tensor> {
    check_input(f, x)?;
    match ops.device() {
        Device::Cpu => cpu_math::pointwise::forward(f, x),
        Device::Gpu(_) => cuda::pointwise(f, x),
    }
}

/// Computes [`pointwise()`] of an f32 tensor on the threads of decoding.
///
/// # Errors
/// As [`pointwise()`].
pub fn decode_pointwise(ops: &dyn Backend, f: Pointwise, x: &Tensor) -> Result<Tensor> {
    check_input(f, x)?;
    match ops.device() {
        Device::Cpu => CpuDecode::shared().pointwise(f, x),
        Device::Gpu(_) => cuda::pointwise(f, x),
    }
}

/// Computes the gradient of [`pointwise()`]: `dy · f′(x)`, in the dtype of `dy` (f32 or bf16).
///
/// # Errors
/// As the forward pass, and if `dy` has another shape than `x`.
pub fn pointwise_backward(
    ops: &dyn Backend,
    f: Pointwise,
    x: &Tensor,
    dy: &Tensor,
) -> Result<Tensor> {
    check_input(f, x)?;
    check("the gradient of a pointwise function", dy, x.dims(), &FLOATS)?;
    match ops.device() {
        Device::Cpu => cpu_math::pointwise::backward(f, x, dy),
        Device::Gpu(_) => cuda::pointwise_backward(f, x, dy),
    }
}
