//! LayerNorm (arXiv 1607.06450) of one row. It is centred before anything is multiplied, so that a large
//! mean does not cancel its variance.

use crate::ops::reduce::{dot, sum};
use crate::tensor::element::Element;
use crate::tensor::simd::simd_dispatch;

#[inline(always)]
pub(crate) fn center<X: Element>(centered: &mut [f32], x: &[X], mean: f32) {
    for (centered, x) in centered.iter_mut().zip(x) {
        *centered = x.upcast() - mean;
    }
}

simd_dispatch! {
    /// Normalises one row and returns its mean and `rstd`. `centered` is a buffer of its length.
    pub(crate) fn forward_row[X: Element, Y: Element](
        y: &mut [Y],
        x: &[X],
        centered: &mut [f32],
        weight: &[f32],
        bias: &[f32],
        eps: f64,
    ) -> [f32; 2] {
        let mean = sum(x) / x.len() as f32;
        center(centered, x, mean);
        let centered: &[f32] = centered;
        let variance = dot(centered, centered) / x.len() as f32;
        let rstd = (1.0 / (f64::from(variance) + eps).sqrt()) as f32;
        for (((y, centered), weight), bias) in y.iter_mut().zip(centered).zip(weight).zip(bias) {
            *y = Y::downcast(centered * rstd * weight + bias);
        }
        [mean, rstd]
    }
}
