//! LayerNorm, by `kernels/rows.cu`.

use super::{FLOATS, require_tensor};
use crate::Result;
use crate::gpu::launch::{THREADS, WARP};
use crate::gpu::{Arg, Bound, F32_ERROR, Launch};
use crate::ops::cpu_f32;
use crate::tensor::{DType, GpuTensor, Tensor, launch_checked, near, near_within, numbers};

/// Relative error of the mean of a row whose elements are all alike.
const MEAN_ERROR: f32 = 1.0 / 65_536.0;

/// Returns the output in the dtype `activations`, and the mean and `rstd` of each row.
pub(in crate::ops) fn layer_norm(
    x: &Tensor,
    weight: &Tensor,
    bias: &Tensor,
    eps: f64,
    activations: DType,
) -> Result<(Tensor, Tensor)> {
    let (rows, width) = x.dims2()?;
    let x = x.on_gpu()?;
    let weight = weight.on_gpu()?;
    let bias = bias.on_gpu()?;
    require_tensor(x, &[rows, width], &FLOATS)?;
    for vector in [weight, bias] {
        require_tensor(vector, &[width], &[DType::F32])?;
    }
    let y = GpuTensor::uninitialized(x.gpu(), (rows, width), activations)?;
    let statistics = GpuTensor::uninitialized(x.gpu(), (rows, 2), DType::F32)?;
    let args = [
        Arg::In(x),
        Arg::In(weight),
        Arg::In(bias),
        Arg::Out(&y),
        Arg::Out(&statistics),
        Arg::size(rows)?,
        Arg::size(width)?,
        Arg::F64(eps),
    ];
    let launch = Launch::new("layer_norm", rows.div_ceil(THREADS / WARP), &args);
    launch_checked(&launch, &[&y, &statistics], &|sample| {
        let weight = sample.check.whole(weight)?;
        let bias = sample.check.whole(bias)?;
        let (y, statistics) =
            cpu_f32::layer_norm::forward(&sample.of(x)?, &weight, &bias, eps, DType::F32)?;
        bounds(&y, &numbers(&statistics)?, &numbers(&weight)?)
    })?;
    Ok((y.into(), statistics.into()))
}

/// Returns the bounds of the CPU's output and statistics. The rounding of a mean shifts its whole row,
/// which shows if the row hardly varies.
fn bounds(y: &Tensor, statistics: &[f32], weight: &[f32]) -> Result<Vec<Bound>> {
    let (rows, _) = statistics.as_chunks::<2>();
    let shifts = rows.iter().map(|[mean, rstd]| MEAN_ERROR * mean.abs() * rstd);
    let shift = shifts.fold(0.0, f32::max);
    let largest_weight = weight.iter().map(|it| it.abs()).fold(0.0, f32::max);
    let mut bounds = near_within(&[y], shift * largest_weight)?;
    for &[mean, rstd] in rows {
        bounds.push(Bound { value: mean, error: F32_ERROR * (mean.abs() + rstd.recip()) });
        bounds.push(Bound { value: rstd, error: (F32_ERROR + shift) * rstd });
    }
    Ok(bounds)
}

/// Adds the gradient of the input to `dx`.
pub(in crate::ops) fn layer_norm_backward(
    dy: &Tensor,
    x: &Tensor,
    weight: &Tensor,
    statistics: &Tensor,
    dx: &Tensor,
) -> Result<()> {
    let (rows, width) = x.dims2()?;
    let [dy, x, dx] = [dy.on_gpu()?, x.on_gpu()?, dx.on_gpu()?];
    let weight = weight.on_gpu()?;
    let statistics = statistics.on_gpu()?;
    for matrix in [dy, x, dx] {
        require_tensor(matrix, &[rows, width], &FLOATS)?;
    }
    require_tensor(weight, &[width], &[DType::F32])?;
    require_tensor(statistics, &[rows, 2], &[DType::F32])?;
    let args = [
        Arg::In(dy),
        Arg::In(x),
        Arg::In(weight),
        Arg::In(statistics),
        Arg::InOut(dx),
        Arg::size(rows)?,
        Arg::size(width)?,
    ];
    let launch = Launch::new("layer_norm_backward", rows.div_ceil(THREADS / WARP), &args);
    launch_checked(&launch, &[dx], &|sample| {
        let weight = sample.check.whole(weight)?;
        let statistics = sample.of(statistics)?;
        let dx = sample.of(dx)?;
        cpu_f32::layer_norm::backward(&sample.of(dy)?, &sample.of(x)?, &weight, &statistics, &dx)?;
        near(&[&dx])
    })
}
