//! RMSNorm (arXiv 1910.07467).

use crate::tensor::Tensor;
use rayon::prelude::*;

use super::rows;
use crate::Result;
use crate::ops::cpu_math::rms::forward_row;
use crate::ops::reduce::dot3;
use crate::tensor::element::Element;
use crate::tensor::parallel;
use crate::tensor::simd::simd_dispatch;
use crate::tensor::slices::{allocate_with, edit_as, tensor, view, view_as};

pub(crate) fn forward<X: Element, Y: Element>(
    x: &Tensor,
    weight: &Tensor,
    eps: f64,
) -> Result<(Tensor, Tensor)> {
    let (tokens, width) = x.dims2()?;
    let (x, weight) = (view_as::<X>(x)?, view(weight)?);
    let (x, weight) = (&*x, &*weight);
    let mut rstd = vec![0.0; tokens];
    let task = parallel::rows_per_task(width);
    let write = |y: &mut [Y]| {
        let outs = y.par_chunks_mut(task * width).zip(rstd.par_chunks_mut(task));
        outs.zip(x.par_chunks(task * width)).for_each(|((y, rstd), x)| {
            let rows = y.chunks_exact_mut(width).zip(x.chunks_exact(width));
            for ((y, x), rstd) in rows.zip(rstd) {
                *rstd = forward_row(y, x, weight, eps);
            }
        });
    };
    let (y, ()) = allocate_with(x.len(), write);
    Ok((tensor(y, &[tokens, width])?, tensor(rstd, &[tokens])?))
}

simd_dispatch! {
    fn backward_row[Y: Element, X: Element, D: Element](
        dx: &mut [D],
        dy: &[Y],
        x: &[X],
        weight: &[f32],
        rstd: f32,
    ) {
        let mean = dot3(dy, weight, x) * rstd / x.len() as f32;
        for (((dx, dy), x), weight) in dx.iter_mut().zip(dy).zip(x).zip(weight) {
            let more = rstd * (dy.upcast() * weight - x.upcast() * rstd * mean);
            *dx = D::downcast(dx.upcast() + more);
        }
    }
}

/// Computes, with x̂ = x · rstd: `dx += rstd · (dy·w − x̂ · mean(dy · w · x̂))`.
pub(crate) fn backward<Y: Element, X: Element, D: Element>(
    dy: &Tensor,
    x: &Tensor,
    weight: &Tensor,
    rstd: &Tensor,
    dx: &Tensor,
) -> Result<()> {
    let (_, width) = x.dims2()?;
    let (dy, x, weight, rstd) = (view_as::<Y>(dy)?, view_as::<X>(x)?, view(weight)?, view(rstd)?);
    let (dy, x, weight, rstd) = (&*dy, &*x, &*weight, &*rstd);
    edit_as(dx, |dx: &mut [D]| {
        parallel::rows(dx, width, |t, dx| {
            let (dy, x) = (&dy[t * width..][..width], &x[t * width..][..width]);
            backward_row(dx, dy, x, weight, rstd[t]);
        });
    })
}

simd_dispatch! {
    fn add_row[Y: Element, X: Element](sum: &mut [f32], dy: &[Y], x: &[X], rstd: f32) {
        for ((sum, dy), x) in sum.iter_mut().zip(dy).zip(x) {
            *sum += dy.upcast() * x.upcast() * rstd;
        }
    }
}

pub(crate) fn backward_weight<Y: Element, X: Element>(
    dy: &Tensor,
    x: &Tensor,
    rstd: &Tensor,
) -> Result<Tensor> {
    let (_, width) = x.dims2()?;
    let (dy, x, rstd) = (view_as::<Y>(dy)?, view_as::<X>(x)?, view(rstd)?);
    let (x, rstd) = (&*x, &*rstd);
    let sum = rows::sum_over_rows(&dy, width, |t, dy, sum| {
        add_row(sum, dy, &x[t * width..][..width], rstd[t]);
    });
    tensor(sum, &[width])
}
