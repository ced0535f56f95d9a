//! Sum of two slices.

use crate::tensor::Element;
use crate::tensor::simd::simd_dispatch;

simd_dispatch! {
    /// Computes `to[i] += from[i]`.
    pub(crate) fn add_assign[N: Element, M: Element](to: &mut [N], from: &[M]) {
        for (to, from) in to.iter_mut().zip(from) {
            *to = N::downcast(to.upcast() + from.upcast());
        }
    }
}
