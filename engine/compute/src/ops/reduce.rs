//! Reductions, computed in lanes that the compiler can vectorise.

use rayon::prelude::*;

use crate::tensor::element::Element;
use crate::tensor::simd::simd_dispatch;

/// Number of partial sums: two of the widest registers, so that an addition does not wait for the
/// previous one. Partial sums also have a smaller rounding error than one long sum.
const LANES: usize = 32;

/// Returns `Σ a`.
#[inline(always)]
pub(crate) fn sum<A: Element>(a: &[A]) -> f32 {
    let mut sums = [0.0; LANES];
    let (whole, rest) = a.as_chunks::<LANES>();
    for a in whole {
        for i in 0..LANES {
            sums[i] += a[i].upcast();
        }
    }
    for (sum, a) in sums.iter_mut().zip(rest) {
        *sum += a.upcast();
    }
    total(sums)
}

/// Returns `Σ a · b`.
#[inline(always)]
pub(crate) fn dot<A: Element, B: Element>(a: &[A], b: &[B]) -> f32 {
    let mut sums = [0.0; LANES];
    let (a, a_rest) = a.as_chunks::<LANES>();
    let (b, b_rest) = b.as_chunks::<LANES>();
    for (a, b) in a.iter().zip(b) {
        for i in 0..LANES {
            sums[i] += a[i].upcast() * b[i].upcast();
        }
    }
    for (sum, (a, b)) in sums.iter_mut().zip(a_rest.iter().zip(b_rest)) {
        *sum += a.upcast() * b.upcast();
    }
    total(sums)
}

/// Returns `Σ a · b · c`.
#[inline(always)]
pub(crate) fn dot3<A: Element, B: Element, C: Element>(a: &[A], b: &[B], c: &[C]) -> f32 {
    let mut sums = [0.0; LANES];
    let (a, a_rest) = a.as_chunks::<LANES>();
    let (b, b_rest) = b.as_chunks::<LANES>();
    let (c, c_rest) = c.as_chunks::<LANES>();
    for ((a, b), c) in a.iter().zip(b).zip(c) {
        for i in 0..LANES {
            sums[i] += a[i].upcast() * b[i].upcast() * c[i].upcast();
        }
    }
    for (sum, ((a, b), c)) in sums.iter_mut().zip(a_rest.iter().zip(b_rest).zip(c_rest)) {
        *sum += a.upcast() * b.upcast() * c.upcast();
    }
    total(sums)
}

#[inline(always)]
fn total(sums: [f32; LANES]) -> f32 {
    reduce_lanes(sums, |a, b| a + b)
}

/// Reduces the lanes pairwise, half by half.
#[inline(always)]
fn reduce_lanes(mut lanes: [f32; LANES], both: impl Fn(f32, f32) -> f32) -> f32 {
    let mut half = LANES / 2;
    while half > 0 {
        for i in 0..half {
            lanes[i] = both(lanes[i], lanes[i + half]);
        }
        half /= 2;
    }
    lanes[0]
}

/// Elements per partial sum of squares. Fixed, so that the sum does not depend on the number of
/// threads.
const CHUNK: usize = 1 << 15;

/// Returns `Σ x²` in f64, computed in parallel chunks.
pub(crate) fn parallel_sum_of_squares(elements: &[f32]) -> f64 {
    let sums: Vec<f64> = elements.par_chunks(CHUNK).map(sum_of_squares).collect();
    sums.iter().sum()
}

simd_dispatch! {
    fn sum_of_squares(elements: &[f32]) -> f64 {
        let mut sums = [0.0; LANES];
        let (whole, rest) = elements.as_chunks::<LANES>();
        for elements in whole.iter().map(|elements| elements.as_slice()).chain([rest]) {
            for (sum, x) in sums.iter_mut().zip(elements) {
                *sum += f64::from(*x) * f64::from(*x);
            }
        }
        sums.iter().sum()
    }
}

/// Returns the largest element, or −∞ for an empty slice.
#[inline(always)]
pub(crate) fn max(row: &[f32]) -> f32 {
    let larger = |a: f32, b: f32| if b > a { b } else { a };
    let mut lanes = [f32::NEG_INFINITY; LANES];
    let (whole, rest) = row.as_chunks::<LANES>();
    for row in whole {
        for i in 0..LANES {
            lanes[i] = larger(lanes[i], row[i]);
        }
    }
    for (lane, x) in lanes.iter_mut().zip(rest) {
        *lane = larger(*lane, *x);
    }
    reduce_lanes(lanes, larger)
}
