//! Share of a change to weights that survives rounding.

use std::ops::AddAssign;

use half::slice::HalfFloatSliceExt;
use half::{bf16, f16};
use rayon::prelude::*;

use super::Rounding;
use crate::tensor::simd::simd_dispatch;
use crate::tensor::slices::{downcast_bf16, upcast_bf16};

/// Elements that a core handles at a time. It is fixed, so that sums do not depend on the threads.
const CHUNK: usize = 4096;
/// Partial sums of a loop.
const LANES: usize = 8;

/// Sums over weights that changed from `b` to `w`, and that a format stores as `Q(b)` and `Q(w)`.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct ChangeSums {
    /// `Σ (w − b)²`
    change: f64,
    /// `Σ (Q(w) − Q(b)) · (w − b)`
    along: f64,
    /// `Σ (Q(w) − w)²`
    error: f64,
    /// `Σ (Q(w) − Q(b))²`
    stored: f64,
}

impl ChangeSums {
    /// Sums over `[b, w]` and `[Q(b), Q(w)]`, which all have one length.
    pub fn of(exact: [&[f32]; 2], stored: [&[f32]; 2]) -> Self {
        let [change, along, error, stored] =
            sum_products([exact[0], exact[1], stored[0], stored[1]]);
        Self { change, along, error, stored }
    }

    /// Returns whether any weight changed, by a finite amount. The bound of a clamp may be infinite.
    fn has_change(self) -> bool {
        self.change.is_normal()
    }

    /// Returns the projection of the stored change on the exact one, as a share of that; 1 without a
    /// change.
    pub fn kept(self) -> f64 {
        if self.has_change() { self.along / self.change } else { 1.0 }
    }

    /// Returns the norm of the stored change divided by that of the exact one; 1 without a change.
    pub fn stored_norm(self) -> f64 {
        if self.has_change() { (self.stored / self.change).sqrt() } else { 1.0 }
    }

    /// Returns the norm of the rounding errors divided by that of the change; 0 without a change.
    pub fn noise(self) -> f64 {
        if self.has_change() { (self.error / self.change).sqrt() } else { 0.0 }
    }
}

impl AddAssign for ChangeSums {
    fn add_assign(&mut self, other: Self) {
        self.change += other.change;
        self.along += other.along;
        self.error += other.error;
        self.stored += other.stored;
    }
}

simd_dispatch! {
    fn sum_products(columns: [&[f32]; 4]) -> [f64; 4] {
        let mut sums = [[0.0; LANES]; 4];
        let [a, b, c, d] = columns.map(|column| column.as_chunks::<LANES>());
        for ((a, b), (c, d)) in a.0.iter().zip(b.0).zip(c.0.iter().zip(d.0)) {
            add_products(&mut sums, [a.as_slice(), b.as_slice(), c.as_slice(), d.as_slice()]);
        }
        add_products(&mut sums, [a.1, b.1, c.1, d.1]);
        sums.map(|lanes| lanes.iter().sum())
    }
}

/// Adds at most [`LANES`] elements to the sums of [`ChangeSums`].
#[inline(always)]
fn add_products(sums: &mut [[f64; LANES]; 4], [old, new, stored_old, stored_new]: [&[f32]; 4]) {
    for (lane, (old, new)) in old.iter().zip(new).enumerate() {
        let (change, error) = (f64::from(new - old), f64::from(stored_new[lane] - new));
        let stored = f64::from(stored_new[lane] - stored_old[lane]);
        sums[0][lane] += change * change;
        sums[1][lane] += change * stored;
        sums[2][lane] += error * error;
        sums[3][lane] += stored * stored;
    }
}

/// Floating-point type of 16 bits. Its methods round stochastically with `draws`, and otherwise to
/// the nearest value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HalfType {
    Bf16,
    F16,
}

impl HalfType {
    /// Replaces `values` by numbers that this type has.
    pub fn round(self, values: &mut [f32], draws: Option<Rounding>) {
        let chunks = values.par_chunks_mut(CHUNK).enumerate();
        chunks.for_each(|(index, chunk)| self.round_chunk(chunk, index, draws));
    }

    /// Measures what [`Self::round`] leaves of the change from `old` to `new`. Elements that only one
    /// of them has do not count.
    pub fn measure(self, old: &[f32], new: &[f32], draws: Option<Rounding>) -> ChangeSums {
        let count = old.len().min(new.len());
        let pairs = old[..count].par_chunks(CHUNK).zip(new[..count].par_chunks(CHUNK));
        let parts = pairs.enumerate().map(|(index, (old, new))| {
            let mut stored = [old.to_vec(), new.to_vec()];
            stored.iter_mut().for_each(|chunk| self.round_chunk(chunk, index, draws));
            ChangeSums::of([old, new], stored.each_ref().map(Vec::as_slice))
        });
        let mut total = ChangeSums::default();
        for part in parts.filter(|part| part.has_change()).collect::<Vec<_>>() {
            total += part;
        }
        total
    }

    fn round_chunk(self, chunk: &mut [f32], index: usize, draws: Option<Rounding>) {
        let draws = draws.map(|draws| draws.offset_by(index * CHUNK));
        match (self, draws) {
            (Self::Bf16, _) => {
                let mut halves = vec![bf16::ZERO; chunk.len()];
                match draws {
                    Some(draws) => draws.round(chunk, &mut halves),
                    None => downcast_bf16(&mut halves, chunk),
                }
                upcast_bf16(chunk, &halves);
            }
            (Self::F16, Some(draws)) => draws.round_to_f16(chunk),
            (Self::F16, None) => {
                let mut halves = vec![f16::ZERO; chunk.len()];
                halves.convert_from_f32_slice(chunk);
                halves.convert_to_f32_slice(chunk);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn draws() -> Option<Rounding> {
        Some(Rounding::new(0, 0, "w"))
    }

    #[test]
    fn a_fifth_of_a_step_survives_only_stochastic_rounding() {
        // The last one is subnormal.
        let cases =
            [(HalfType::Bf16, 1.0, -7), (HalfType::F16, -1.5, -10), (HalfType::F16, 0.0, -24)];
        for (half, start, exponent) in cases {
            let step = 2f32.powi(exponent);
            let (old, mut new) = (vec![start; 100_003], vec![start + step / 5.0; 100_003]);
            let nearest = half.measure(&old, &new, None);
            assert_eq!((nearest.kept(), nearest.noise()), (0.0, 1.0));
            // The errors have a variance of 0.2 · 0.8 square steps.
            let drawn = half.measure(&old, &new, draws());
            assert!((drawn.kept() - 1.0).abs() < 0.03, "{half:?}: {drawn:?}");
            assert!((drawn.noise() - 2.0).abs() < 0.03, "{half:?}: {drawn:?}");
            half.round(&mut new, draws());
            assert!(new.iter().all(|x| *x == start || *x == start + step));
        }
    }

    #[test]
    fn f16_values_are_unchanged() {
        let all = (0..=u16::MAX).map(|bits| f16::from_bits(bits).to_f32());
        let all = Vec::from_iter(all.filter(|x| !x.is_nan()));
        let mut rounded = all.clone();
        HalfType::F16.round(&mut rounded, draws());
        assert_eq!(rounded, all);
    }
}
