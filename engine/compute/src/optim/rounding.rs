//! Stochastic rounding of f32 to bf16 or f16, so that steps below their precision add up.
//!
//! A number is rounded up with a probability equal to its relative distance from the lower
//! neighbour. The expected value is therefore exact (arXiv 2010.06192). The result depends only on
//! seed, step, tensor and position.

use half::{bf16, f16};

use crate::tensor::simd::simd_dispatch;

/// Bits of the exponent of an f32.
const EXPONENT: u32 = 0x7f80_0000;

/// Random source for rounding one tensor in one step, starting at some element.
#[derive(Clone, Copy, Debug)]
pub struct Rounding {
    key: [u32; 2],
    place: usize,
}

impl Rounding {
    pub fn new(seed: u64, step: u64, name: &str) -> Self {
        let mut hasher = blake3::Hasher::new_derive_key("fleetune stochastic rounding");
        hasher.update(&seed.to_le_bytes()).update(&step.to_le_bytes()).update(name.as_bytes());
        let hash = hasher.finalize();
        let word = |i| u32::from_le_bytes(hash.as_bytes().as_chunks().0[i]);
        Self { key: [0, 1].map(word), place: 0 }
    }

    /// Returns the key for the whole tensor.
    pub(crate) fn key(self) -> [u32; 2] {
        self.key
    }

    /// Returns the random source for moment `index` of the same tensor in the same step.
    pub(crate) fn for_moment(self, index: u32) -> Self {
        let key = [0, 1].map(|word| draw(self.key, !(2 * index + word)));
        Self { key, ..self }
    }

    /// Returns the random source for the elements from `count` further on.
    pub fn offset_by(self, count: usize) -> Self {
        Self { place: self.place + count, ..self }
    }

    /// Rounds `from` into `to`, which has the same length.
    pub(crate) fn round(self, from: &[f32], to: &mut [bf16]) {
        round_all(self.key_here(), self.place as u32, from, to);
    }

    /// Rounds `values` to numbers that f16 has. Those beyond its range stay.
    pub(crate) fn round_to_f16(self, values: &mut [f32]) {
        round_all_to_f16(self.key_here(), self.place as u32, values);
    }

    /// Returns the key at this place. After 2³² elements positions start again with another one.
    fn key_here(self) -> [u32; 2] {
        let [one, two] = self.key;
        [one, two.wrapping_add((self.place >> 32) as u32)]
    }
}

simd_dispatch! {
    fn round_all_to_f16(key: [u32; 2], place: u32, values: &mut [f32]) {
        const LARGEST: f32 = f16::MAX.to_f32_const();
        const SMALLEST_NORMAL: f32 = f16::MIN_POSITIVE.to_f32_const();
        for (i, value) in (0u32..).zip(values) {
            // f16 has 1,024 steps from one power of two to the next.
            let step = f32::from_bits(value.to_bits() & EXPONENT).max(SMALLEST_NORMAL) / 1024.0;
            let steps = *value / step;
            let threshold = (draw(key, place.wrapping_add(i)) >> 16) as f32 / 65_536.0;
            let whole = if threshold < steps - steps.floor() { steps.ceil() } else { steps.floor() };
            *value = if value.abs() < LARGEST { whole * step } else { *value };
        }
    }
}

simd_dispatch! {
    fn round_all(key: [u32; 2], place: u32, from: &[f32], to: &mut [bf16]) {
        for (i, (from, to)) in (0u32..).zip(from.iter().zip(to)) {
            *to = round_with_noise(*from, draw(key, place.wrapping_add(i)) >> 16);
        }
    }
}

/// Returns 32 pseudorandom bits: Wellons' `lowbias32` (hash-prospector), with the key applied
/// before and halfway.
#[inline(always)]
fn draw([one, two]: [u32; 2], place: u32) -> u32 {
    let x = place ^ one;
    let x = (x ^ x >> 16).wrapping_mul(0x7feb_352d) ^ two;
    let x = (x ^ x >> 15).wrapping_mul(0x846c_a68b);
    x ^ x >> 16
}

/// Rounds with a draw of 16 bits, as many as bf16 lacks. Has no branch, so that the compiler can
/// vectorise it.
#[inline(always)]
fn round_with_noise(number: f32, draw: u32) -> bf16 {
    let bits = number.to_bits();
    // The sum reaches infinity only for numbers beyond the largest finite bf16.
    let finite = bits.wrapping_add(draw) >> 16;
    // A NaN must stay a NaN, even if only its lower half marks it as one.
    let special = bits >> 16 | if bits & 0x007f_ffff == 0 { 0 } else { 0x40 };
    bf16::from_bits(if bits & EXPONENT == EXPONENT { special } else { finite } as u16)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rounded(elements: &[f32], seed: u64) -> Vec<f32> {
        let mut to = vec![bf16::ZERO; elements.len()];
        Rounding::new(seed, 1, "w").round(elements, &mut to);
        to.into_iter().map(f32::from).collect()
    }

    #[test]
    fn bf16_values_are_unchanged() {
        let elements: Vec<f32> =
            (0..1000).map(|i| bf16::from_f32(i as f32 * 0.37 - 150.0).into()).collect();
        assert_eq!(rounded(&elements, 7), elements);
        let faint = f32::from_bits(0x7f80_0001);
        let special = rounded(&[f32::INFINITY, f32::NEG_INFINITY, 0.0, f32::NAN, faint], 7);
        assert_eq!(special[..3], [f32::INFINITY, f32::NEG_INFINITY, 0.0]);
        assert!(special[3].is_nan() && special[4].is_nan());
    }

    #[test]
    fn the_mean_is_the_number() {
        // The neighbours in bf16 are 1 and 1.0078125. Rounding to nearest would always return 1.
        for (number, low, high) in [(1.001f32, 1.0, 1.007_812_5), (-1.003, -1.007_812_5, -1.0)] {
            let found = rounded(&vec![number; 100_000], 3);
            assert!(found.iter().all(|x| *x == low || *x == high));
            let mean = found.iter().sum::<f32>() / found.len() as f32;
            assert!((mean - number).abs() < 1e-4, "{number}: {mean}");
        }
    }

    /// Draws for neighbouring elements, for the next step and for other tensors are independent.
    #[test]
    fn draws_know_nothing_of_each_other() {
        let of = |Rounding { key, .. }, from: u32| -> Vec<f64> {
            let number = |place| f64::from(draw(key, place) >> 16) / 65_535.0 - 0.5;
            (from..from + 100_000).map(number).collect()
        };
        let draws = |seed, step, name, from| of(Rounding::new(seed, step, name), from);
        let first = draws(1, 1, "w", 0);
        let moments = [0, 1].map(|index| Rounding::new(1, 1, "w").for_moment(index));
        for (what, second) in [
            ("the next place", draws(1, 1, "w", 1)),
            ("sixteen places on", draws(1, 1, "w", 16)),
            ("the next step", draws(1, 2, "w", 0)),
            ("another tensor", draws(1, 1, "v", 0)),
            ("another seed", draws(2, 1, "w", 0)),
            ("its first moment", of(moments[0], 0)),
            ("its second moment", of(moments[1], 0)),
        ] {
            let product = |(a, b): (&f64, &f64)| a * b;
            let correlation = 12.0 * first.iter().zip(&second).map(product).sum::<f64>() / 1e5;
            // For 100,000 independent draws the standard deviation is 0.0032.
            assert!(correlation.abs() < 0.013, "{what}: {correlation}");
        }
        let bits: Vec<u32> = {
            let Rounding { key, .. } = Rounding::new(1, 1, "w");
            (0..100_000).map(|place| draw(key, place) >> 16).collect()
        };
        for bit in 0..16 {
            let ones = bits.iter().filter(|draw| *draw >> bit & 1 == 1).count();
            assert!((49_300..50_700).contains(&ones), "bit {bit}: {ones}");
        }
    }

    #[test]
    fn the_draw_is_of_seed_and_place_alone() {
        let elements: Vec<f32> = (0..3000).map(|i| (i as f32).sin()).collect();
        let all = rounded(&elements, 3);
        assert_eq!(all, rounded(&elements, 3));
        assert_ne!(all, rounded(&elements, 4));
        let mut rest = vec![bf16::ZERO; 2000];
        Rounding::new(3, 1, "w").offset_by(1000).round(&elements[1000..], &mut rest);
        assert!(all[1000..].iter().zip(rest).all(|(all, rest)| *all == rest.to_f32()));
    }
}
