//! Rotary position embeddings (arXiv 2104.09864) in the layout of Hugging Face: element `i` of a
//! head is paired with `i + head_dim / 2`.

use crate::tensor::Tensor;

use crate::Result;
use crate::ops::{RopeDirection, Rotary};
use crate::tensor::element::Element;
use crate::tensor::parallel;
use crate::tensor::simd::simd_dispatch;
use crate::tensor::slices::edit_as;

simd_dispatch! {
    /// Rotates the heads of one token; `cos` and `sin` have one element per pair.
    fn rotate_row[N: Element](row: &mut [N], head_dim: usize, cos: &[f32], sin: &[f32], sign: f32) {
        let half = cos.len();
        for head in row.chunks_exact_mut(head_dim) {
            let (low, high) = head[..2 * half].split_at_mut(half);
            for (((low, high), cos), sin) in low.iter_mut().zip(high).zip(cos).zip(sin) {
                let (a, b) = (low.upcast(), high.upcast());
                *low = N::downcast(a * cos - b * (sign * sin));
                *high = N::downcast(b * cos + a * (sign * sin));
            }
        }
    }
}

pub(crate) fn rotate<N: Element>(
    x: &Tensor,
    rotary: &Rotary,
    direction: RopeDirection,
) -> Result<()> {
    let (_, width) = x.dims2()?;
    let half = rotary.half;
    let sign = match direction {
        RopeDirection::Forward => 1.0,
        RopeDirection::Inverse => -1.0,
    };
    edit_as(x, |x: &mut [N]| {
        parallel::light_rows(x, width, |t, row| {
            let cos = &rotary.cos[t * half..][..half];
            let sin = &rotary.sin[t * half..][..half];
            rotate_row(row, rotary.head_dim, cos, sin, sign);
        });
    })
}
