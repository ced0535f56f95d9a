//! Codebooks for numbers in [−1, 1], with a search for the nearest code.

use std::sync::LazyLock;

use crate::tensor::simd::simd_dispatch;

/// Number of values that [`Codebook::nearest_each`] encodes at once.
pub(super) const LANES: usize = 64;

/// `N` values, indexed by their codes.
#[derive(Debug)]
pub struct Codebook<const N: usize> {
    values: [f32; N],
    /// Codes in the order of their values, and the midpoints between neighbouring values.
    by_value: [u8; N],
    pub(crate) middles: Vec<f32>,
}

impl<const N: usize> Codebook<N> {
    fn new(values: [f32; N]) -> Self {
        let mut by_value: [u8; N] = std::array::from_fn(|code| code as u8);
        // A stable sort keeps the two zeros of FP4 in the order of bitsandbytes.
        by_value.sort_by(|a, b| values[usize::from(*a)].total_cmp(&values[usize::from(*b)]));
        let sorted = by_value.map(|code| values[usize::from(code)]);
        let middles = sorted.windows(2).map(|pair| (pair[0] + pair[1]) / 2.0).collect();
        Self { values, by_value, middles }
    }

    /// Returns the value of each code.
    #[must_use]
    pub fn values(&self) -> &[f32; N] {
        &self.values
    }

    /// Returns the code nearest to `x`; halfway between two, the one with the lower value.
    #[must_use]
    pub fn nearest(&self, x: f32) -> u8 {
        self.by_value[self.middles.partition_point(|middle| *middle < x)]
    }
}

impl Codebook<16> {
    /// Returns [`Self::nearest`] of each value times `scale`, computed with vector instructions.
    pub(super) fn nearest_each(&self, values: &[f32; LANES], scale: f32) -> [u32; LANES] {
        select_codes(&self.by_value, &self.middles, values, scale)
    }
}

simd_dispatch! {
    /// Compares every value with every midpoint. For 16 codes this is faster than a search, whose
    /// steps depend on each other.
    fn select_codes(
        by_value: &[u8; 16],
        middles: &[f32],
        values: &[f32; LANES],
        scale: f32,
    ) -> [u32; LANES] {
        let scaled = values.map(|value| value * scale);
        let mut codes = [u32::from(by_value[0]); LANES];
        for (middle, pair) in middles.iter().zip(by_value.windows(2)) {
            // Flips the bits in which the next code differs. With AVX2, a choice between two codes
            // compiles to a conditional store, which takes 50 times as long.
            let flip = u32::from(pair[0] ^ pair[1]);
            for (code, value) in codes.iter_mut().zip(&scaled) {
                *code ^= flip & u32::from(middle < value).wrapping_neg();
            }
        }
        codes
    }
}

/// Returns NF4: quantiles of the normal distribution, with an exact zero (QLoRA, arXiv 2305.14314
/// appendix E).
#[must_use]
pub fn nf4() -> &'static Codebook<16> {
    static NF4: LazyLock<Codebook<16>> = LazyLock::new(|| {
        Codebook::new([
            -1.0,
            -0.696_192_8,
            -0.525_073_05,
            -0.394_917_5,
            -0.284_441_38,
            -0.184_773_43,
            -0.091_050_036,
            0.0,
            0.079_580_3,
            0.160_930_2,
            0.246_112_3,
            0.337_915_24,
            0.440_709_83,
            0.562_617,
            0.722_956_84,
            1.0,
        ])
    });
    &NF4
}

/// Returns FP4: a sign, two exponent bits and one mantissa bit, divided by the largest value (12).
/// Two codes are zero.
#[must_use]
pub fn fp4() -> &'static Codebook<16> {
    static FP4: LazyLock<Codebook<16>> = LazyLock::new(|| {
        let magnitudes = [0.0, 0.0625, 8.0, 12.0, 4.0, 6.0, 2.0, 3.0].map(|x: f32| x / 12.0);
        Codebook::new(std::array::from_fn(|code| match code {
            0..8 => magnitudes[code],
            8 => 0.0,
            _ => -magnitudes[code - 8],
        }))
    });
    &FP4
}

/// Returns the signed dynamic map of 8 bits. It has seven decades, each with twice as many values
/// as the one below, so that small numbers keep their relative precision (arXiv 2110.02861 §2.2;
/// bitsandbytes' `create_dynamic_map`).
#[must_use]
pub fn dynamic8() -> &'static Codebook<256> {
    static DYNAMIC8: LazyLock<Codebook<256>> = LazyLock::new(|| Codebook::new(dynamic(true)));
    &DYNAMIC8
}

/// Returns the dynamic map from 0 to 1, with twice the resolution of [`dynamic8`].
#[must_use]
pub fn dynamic8_unsigned() -> &'static Codebook<256> {
    static DYNAMIC8: LazyLock<Codebook<256>> = LazyLock::new(|| Codebook::new(dynamic(false)));
    &DYNAMIC8
}

fn dynamic(signed: bool) -> [f32; 256] {
    let mut values = vec![0.0, 1.0];
    for decade in 0..7 {
        let scale = 10.0_f64.powi(decade - 6) as f32;
        let count = if signed { 1 << decade } else { 2 << decade };
        for pair in linspace(0.1, 1.0, count + 1).windows(2) {
            let value = scale * ((pair[0] + pair[1]) / 2.0);
            values.push(value);
            if signed {
                values.push(-value);
            }
        }
    }
    values.sort_by(f32::total_cmp);
    std::array::from_fn(|code| values[code])
}

/// Returns `count` evenly spaced numbers from `from` to `to`. Each half is computed from its own
/// end with one rounding, as in PyTorch.
fn linspace(from: f32, to: f32, count: usize) -> Vec<f32> {
    let step = (to - from) / (count - 1) as f32;
    let at = |i: usize| {
        if i < count / 2 {
            step.mul_add(i as f32, from)
        } else {
            (-step).mul_add((count - 1 - i) as f32, to)
        }
    };
    (0..count).map(at).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn vector_codes_equal_the_search_at_every_midpoint() {
        for codebook in [nf4(), fp4()] {
            let around = codebook.middles.iter().flat_map(|x| [x.next_down(), *x, x.next_up()]);
            let odd = [f32::NAN, f32::INFINITY, f32::NEG_INFINITY, -0.0, 1.5, -1.5];
            let mut values = [0.0; LANES];
            values.iter_mut().zip(around.chain(odd)).for_each(|(value, x)| *value = x);
            for scale in [1.0, 0.0, 0.37, f32::INFINITY] {
                let expected = values.map(|x| u32::from(codebook.nearest(x * scale)));
                assert_eq!(codebook.nearest_each(&values, scale), expected, "{scale}");
            }
        }
    }

    #[test]
    fn codebook_values_encode_to_themselves() {
        for (code, value) in (0..=255).zip(dynamic8().values()) {
            assert_eq!(dynamic8().nearest(*value), code);
        }
        for (code, value) in (0..16).zip(nf4().values()) {
            assert_eq!(nf4().nearest(*value), code);
        }
        for value in fp4().values() {
            assert_eq!(fp4().values()[usize::from(fp4().nearest(*value))], *value);
        }
    }

    #[test]
    fn ties_round_to_the_lower_code() {
        let (a, b) = (nf4().values()[14], nf4().values()[15]);
        assert_eq!(nf4().nearest((a + b) / 2.0), 14);
        assert_eq!(nf4().nearest(((a + b) / 2.0).next_up()), 15);
    }
}
