//! LayerNorm (arXiv 1607.06450) and its gradient.

use half::bf16;
use rayon::prelude::*;

use crate::Result;
use crate::ops::cpu_math::layer_norm::{center, forward_row};
use crate::ops::reduce::{dot, dot3};
use crate::tensor::element::{Element, dispatch_dtype};
use crate::tensor::parallel::{chunks, rows_per_task};
use crate::tensor::simd::simd_dispatch;
use crate::tensor::slices::{allocate_with, edit_as, tensor, view, view_as};
use crate::tensor::{DType, Tensor};

fn forward_as<X: Element, Y: Element>(
    x: &Tensor,
    weight: &Tensor,
    bias: &Tensor,
    eps: f64,
) -> Result<(Tensor, Tensor)> {
    let (tokens, width) = x.dims2()?;
    let (x, weight, bias) = (view_as::<X>(x)?, view(weight)?, view(bias)?);
    let (x, weight, bias) = (&*x, &*weight, &*bias);
    let mut statistics = vec![[0f32; 2]; tokens];
    let task = rows_per_task(width);
    let write = |y: &mut [Y]| {
        let outs = y.par_chunks_mut(task * width).zip(statistics.par_chunks_mut(task));
        outs.zip(x.par_chunks(task * width)).for_each(|((y, statistics), x)| {
            let mut centered = vec![0f32; width];
            let rows = y.chunks_exact_mut(width).zip(x.chunks_exact(width));
            for ((y, x), statistics) in rows.zip(statistics) {
                *statistics = forward_row(y, x, &mut centered, weight, bias, eps);
            }
        });
    };
    let (y, ()) = allocate_with(x.len(), write);
    Ok((tensor(y, &[tokens, width])?, tensor(statistics.into_flattened(), &[tokens, 2])?))
}

/// Returns the output in the dtype `activations`, and the mean and `rstd` of each row.
pub(crate) fn forward(
    x: &Tensor,
    weight: &Tensor,
    bias: &Tensor,
    eps: f64,
    activations: DType,
) -> Result<(Tensor, Tensor)> {
    dispatch_dtype!(x, X => match activations {
        DType::BF16 => forward_as::<X, bf16>(x, weight, bias, eps),
        _ => forward_as::<X, f32>(x, weight, bias, eps),
    })
}

simd_dispatch! {
    /// Computes, with x̂ = (x − mean) · rstd and g = dy · w: `dx += rstd · (g − mean(g) − x̂ · mean(g · x̂))`.
    fn backward_row[Y: Element, X: Element, D: Element](
        dx: &mut [D],
        dy: &[Y],
        x: &[X],
        centered: &mut [f32],
        weight: &[f32],
        statistics: [f32; 2],
    ) {
        let [mean, rstd] = statistics;
        center(centered, x, mean);
        let centered: &[f32] = centered;
        let shift = dot(dy, weight) / x.len() as f32;
        let stretch = dot3(dy, weight, centered) * rstd / x.len() as f32;
        for (((dx, dy), centered), weight) in dx.iter_mut().zip(dy).zip(centered).zip(weight) {
            let more = rstd * (dy.upcast() * weight - shift - centered * rstd * stretch);
            *dx = D::downcast(dx.upcast() + more);
        }
    }
}

fn backward_as<Y: Element, X: Element, D: Element>(
    dy: &Tensor,
    x: &Tensor,
    weight: &Tensor,
    statistics: &Tensor,
    dx: &Tensor,
) -> Result<()> {
    let (_, width) = x.dims2()?;
    let (dy, x, weight) = (view_as::<Y>(dy)?, view_as::<X>(x)?, view(weight)?);
    let (dy, x, weight) = (&*dy, &*x, &*weight);
    let statistics = view(statistics)?;
    let (statistics, _) = statistics.as_chunks::<2>();
    let task = rows_per_task(width);
    edit_as(dx, |dx: &mut [D]| {
        chunks(dx, task * width, 1, &|index, dx| {
            let mut centered = vec![0f32; width];
            for (dx, t) in dx.chunks_exact_mut(width).zip(index * task..) {
                let row = t * width..(t + 1) * width;
                backward_row(dx, &dy[row.clone()], &x[row], &mut centered, weight, statistics[t]);
            }
        });
    })
}

/// Adds the gradient of the input to `dx`.
pub(crate) fn backward(
    dy: &Tensor,
    x: &Tensor,
    weight: &Tensor,
    statistics: &Tensor,
    dx: &Tensor,
) -> Result<()> {
    dispatch_dtype!(dy, Y => dispatch_dtype!(x, X => {
        dispatch_dtype!(dx, D => backward_as::<Y, X, D>(dy, x, weight, statistics, dx))
    }))
}
