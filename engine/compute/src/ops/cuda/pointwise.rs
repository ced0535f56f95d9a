//! The functions of [`Pointwise`], by `kernels/elementwise.cu`.

use super::{FLOATS, require_tensor};
use crate::Result;
use crate::gpu::{Arg, Launch};
use crate::ops::{Pointwise, cpu_math};
use crate::tensor::{GpuTensor, Tensor, launch_checked, near};

/// Returns the forward and the backward kernel of a function, and the bounds that they take.
fn kernels_of(f: Pointwise) -> ([&'static str; 2], [Arg<'static>; 2]) {
    let unused = [Arg::F32(0.0); 2];
    match f {
        Pointwise::GeluTanh => (["pointwise_gelu_tanh", "pointwise_gelu_tanh_backward"], unused),
        Pointwise::Gelu => (["pointwise_gelu", "pointwise_gelu_backward"], unused),
        Pointwise::Clamp { min, max } => {
            (["pointwise_clamp", "pointwise_clamp_backward"], [Arg::F32(min), Arg::F32(max)])
        }
    }
}

/// Returns `f(x)` in the dtype of `x`.
pub(in crate::ops) fn pointwise(f: Pointwise, x: &Tensor) -> Result<Tensor> {
    let x = x.on_gpu()?;
    require_tensor(x, x.dims(), &FLOATS)?;
    let y = GpuTensor::uninitialized(x.gpu(), x.dims(), x.dtype())?;
    let count = x.count();
    let ([kernel, _], [low, high]) = kernels_of(f);
    let args = [Arg::In(x), Arg::Out(&y), Arg::U64(count as u64), low, high];
    launch_checked(&Launch::each(kernel, count, &args), &[&y], &|sample| {
        near(&[&cpu_math::pointwise::forward(f, &sample.of(x)?)?])
    })?;
    Ok(y.into())
}

/// Returns `dy · f′(x)` in the dtype of `dy`.
pub(in crate::ops) fn pointwise_backward(f: Pointwise, x: &Tensor, dy: &Tensor) -> Result<Tensor> {
    let x = x.on_gpu()?;
    let dy = dy.on_gpu()?;
    for tensor in [x, dy] {
        require_tensor(tensor, x.dims(), &FLOATS)?;
    }
    let dx = GpuTensor::uninitialized(x.gpu(), x.dims(), dy.dtype())?;
    let count = x.count();
    let ([_, kernel], [low, high]) = kernels_of(f);
    let args = [Arg::In(x), Arg::In(dy), Arg::Out(&dx), Arg::U64(count as u64), low, high];
    launch_checked(&Launch::each(kernel, count, &args), &[&dx], &|sample| {
        near(&[&cpu_math::pointwise::backward(f, &sample.of(x)?, &sample.of(dy)?)?])
    })?;
    Ok(dx.into())
}
