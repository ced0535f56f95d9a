//! Values that the CPU expects, and how far a correct kernel may be from them.
//!
//! The bounds hold for any data, also where terms cancel, because a false alarm costs a GPU its work. A
//! wrong kernel is off by about the size of its result, which is ten or more times these bounds.

use std::ops::{Add, Mul};

/// Distance between neighbouring numbers in bf16, relative to their size: the error of two roundings.
pub(crate) const BF16_STEP: f32 = 1.0 / 128.0;
/// Relative error of arithmetic in f32 with library functions and short sums.
pub(crate) const F32_ERROR: f32 = 1.0 / 512.0;
/// Error of a long sum in f32, relative to the sum of its magnitudes. Tensor cores truncate.
const LONG_SUM_ERROR: f64 = 1.0 / 8192.0;
/// Error of a sum of a few hundred products in f32, relative to the sum of its magnitudes.
const SHORT_SUM_ERROR: f64 = 1.0 / 262_144.0;
/// A GPU may flush smaller numbers to zero.
const TINY: f32 = 1e-30;
/// Larger numbers may overflow on the way to a result.
const HUGE: f32 = 1e30;

/// A value and its largest error before the rounding to the result's dtype.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Bound {
    pub(crate) value: f32,
    pub(crate) error: f32,
}

impl Bound {
    pub(crate) fn exact(value: f32) -> Self {
        Self { value, error: 0.0 }
    }

    /// Returns bounds with the error `floor`, plus `share` of each value and of their root mean square.
    pub(crate) fn around(values: &[f32], share: f32, floor: f32) -> Vec<Self> {
        let finite = values.iter().filter(|value| value.is_finite());
        let squares: f64 = finite.map(|value| f64::from(*value).powi(2)).sum();
        let typical = (squares / values.len() as f64).sqrt() as f32;
        let bound = |&value: &f32| Self { value, error: floor + share * (value.abs() + typical) };
        values.iter().map(bound).collect()
    }

    /// Returns whether a correct kernel may store `found`, with the relative error `rounding`. Anything
    /// is right where the CPU has no moderate number either: then the data is at fault.
    pub(crate) fn admits(self, found: f32, rounding: f32) -> bool {
        let is_moderate = self.value.abs() < HUGE && self.error < HUGE;
        let reach = self.error + rounding * self.value.abs() + TINY;
        !is_moderate || (found - self.value).abs() <= reach
    }
}

impl Add for Bound {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { value: self.value + other.value, error: self.error + other.error }
    }
}

impl Mul<f32> for Bound {
    type Output = Self;

    fn mul(self, factor: f32) -> Self {
        Self { value: self.value * factor, error: self.error * factor.abs() }
    }
}

impl Mul for Bound {
    type Output = Self;

    fn mul(self, other: Self) -> Self {
        let error = self.error * other.value.abs() + (self.value.abs() + self.error) * other.error;
        Self { value: self.value * other.value, error }
    }
}

/// A sum, with the sizes of its terms.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Sum {
    value: f64,
    squares: f64,
    magnitudes: f64,
}

impl Sum {
    pub(crate) fn of(terms: impl Iterator<Item = f64>) -> Self {
        terms.fold(Self::default(), |sum, term| Self {
            value: sum.value + term,
            squares: sum.squares + term * term,
            magnitudes: sum.magnitudes + term.abs(),
        })
    }

    pub(crate) fn of_products(a: &[f32], b: &[f32]) -> Self {
        Self::of(a.iter().zip(b).map(|(a, b)| f64::from(*a) * f64::from(*b)))
    }

    /// Returns the bound of a long sum whose factors a kernel may round to bf16. Such errors add up like
    /// a random walk; the bound is ten standard deviations.
    pub(crate) fn bound(self) -> Bound {
        let rounding = f64::from(BF16_STEP) * (4.0 * self.squares.sqrt() + self.value.abs());
        self.within(rounding + LONG_SUM_ERROR * self.magnitudes)
    }

    /// Returns the bound for terms whose rounding errors may all be alike, as those of repeated tokens.
    pub(crate) fn worst_bound(self) -> Bound {
        self.bound() + Bound { value: 0.0, error: BF16_STEP * self.magnitudes as f32 }
    }

    /// Returns the bound of a short sum whose factors a kernel takes as they are.
    pub(crate) fn tight_bound(self) -> Bound {
        self.within(SHORT_SUM_ERROR * self.magnitudes)
    }

    fn within(self, error: f64) -> Bound {
        Bound { value: self.value as f32, error: error as f32 }
    }
}

#[cfg(test)]
mod tests {
    use half::bf16;
    use rand_chacha::ChaCha12Rng;
    use rand_chacha::rand_core::{Rng, SeedableRng};

    use super::*;

    #[test]
    fn only_moderate_expectations_can_be_missed() {
        let one = Bound { value: 1.0, error: 0.1 };
        assert!(one.admits(1.05, 0.0) && one.admits(1.15, 0.1));
        assert!(!one.admits(1.15, 0.0) && !one.admits(f32::NAN, 0.0));
        for value in [f32::NAN, f32::INFINITY, -1e35] {
            assert!(Bound::exact(value).admits(0.0, 0.0));
        }
        let [finite, _] = Bound::around(&[2.0, f32::NAN], 0.01, 0.0)[..] else { panic!() };
        assert!(!finite.admits(0.0, 0.0));
    }

    /// Factors span twelve binary orders, and the exact sum is zero.
    #[test]
    fn rounded_factors_stay_within_the_bound_when_terms_cancel() {
        let mut rng = ChaCha12Rng::seed_from_u64(1);
        let mut draw = || {
            let size = 2f32.powi((rng.next_u32() % 12) as i32);
            (rng.next_u32() as f32 / u32::MAX as f32 - 0.5) * size
        };
        for length in (2..600).cycle().take(5000) {
            let mut a = Vec::from_iter((0..length).map(|_| draw()));
            let mut b = Vec::from_iter((0..length).map(|_| draw()));
            a.push(-Sum::of_products(&a, &b).bound().value / 3.0);
            b.push(3.0);
            let rounded = |x: &f32| bf16::from_f32(*x).to_f32();
            let found: f32 = a.iter().zip(&b).map(|(a, b)| rounded(a) * rounded(b)).sum();
            let bound = Sum::of_products(&a, &b).bound();
            assert!(found.abs() < 0.5 * bound.error, "{found} for {bound:?}");
        }
    }

    #[test]
    fn a_lost_part_of_a_sum_is_beyond_the_bound() {
        let a = Vec::from_iter((0..4096).map(|i| ((i * i) as f32 * 0.013).sin()));
        let is_noticed = |phase: &usize| {
            let b = Vec::from_iter((0..4096).map(|i| ((i * i + phase * i) as f32 * 0.37).cos()));
            let partial = Sum::of_products(&a[32..], &b[32..]).bound().value;
            !Sum::of_products(&a, &b).bound().admits(partial, 2.0 * BF16_STEP)
        };
        assert!((0..100).filter(is_noticed).count() > 30);
    }
}
