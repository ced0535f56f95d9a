//! RMSNorm (arXiv 1910.07467) of one row.

use crate::ops::reduce::dot;
use crate::tensor::element::Element;
use crate::tensor::simd::simd_dispatch;

simd_dispatch! {
    /// Normalises one row and returns its `rstd`.
    pub(crate) fn forward_row[X: Element, Y: Element](y: &mut [Y], x: &[X], weight: &[f32], eps: f64) -> f32 {
        let mean = dot(x, x) / x.len() as f32;
        let rstd = (1.0 / (f64::from(mean) + eps).sqrt()) as f32;
        for ((y, x), weight) in y.iter_mut().zip(x).zip(weight) {
            *y = Y::downcast(x.upcast() * rstd * weight);
        }
        rstd
    }
}
