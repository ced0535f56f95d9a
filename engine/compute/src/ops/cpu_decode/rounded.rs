//! Inputs rounded to 8 bits, for products with panels.

use crate::quant::panels::format::{GROUP, STEPS};
use crate::tensor::simd::simd_dispatch;

/// A group of one row's inputs, with the sums that the formats need. It fills a cache line.
#[derive(Clone, Copy, Debug, Default)]
#[repr(C, align(64))]
pub(super) struct Rounded {
    /// Four inputs from −127 to 127 in each word.
    pub(super) words: [u32; STEPS],
    /// The value of a 1.
    pub(super) scale: f32,
    /// The sum of the rounded values, by which a minimum is multiplied.
    pub(super) sum: f32,
    /// That sum for each half of the group.
    pub(super) half_sums: [f32; 2],
    /// Starts of a sum (`Lanes::start_sum`) that subtract 8 and 16 from every code.
    pub(super) minus_8: u32,
    pub(super) minus_16: u32,
    /// Starts that subtract 32, for each half of the group.
    pub(super) minus_32: [u32; 2],
}

const LARGEST: f32 = 127.0;

impl Rounded {
    /// Rounds to the nearest multiple of `max|x| / 127`. The scale is not finite if an input is not.
    #[inline(always)]
    fn new(x: &[f32; GROUP]) -> Self {
        const ROUND: f32 = 12_582_912.0; // 1.5 · 2²³: the sum has the nearest integer in its low bits
        let mut most = 0;
        for x in x {
            most = x.abs().to_bits().max(most);
        }
        let most = f32::from_bits(most);
        // The inverse of a smaller number could overflow.
        let factor = if most > 1e-36 { LARGEST / most } else { 0.0 };
        let mut codes = [0i8; GROUP];
        for (code, x) in codes.iter_mut().zip(x) {
            *code = (x * factor + ROUND).to_bits() as i8;
        }
        let mut words = [0; STEPS];
        // For each half of the group, the sums of the lower and of the upper two bytes of its words.
        let mut sums = [[0i32; 2]; 2];
        for (step, codes) in codes.as_chunks::<4>().0.iter().enumerate() {
            words[step] = u32::from_le_bytes(codes.map(|code| code as u8));
            sums[step / 4][0] += i32::from(codes[0]) + i32::from(codes[1]);
            sums[step / 4][1] += i32::from(codes[2]) + i32::from(codes[3]);
        }
        let whole = [sums[0][0] + sums[1][0], sums[0][1] + sums[1][1]];
        let scale = most / LARGEST;
        let value = |[low, high]: [i32; 2]| (low + high) as f32 * scale;
        let minus = |code: i32, [low, high]: [i32; 2]| {
            u32::from((-code * low) as u16) | u32::from((-code * high) as u16) << 16
        };
        Self {
            words,
            scale,
            sum: value(whole),
            half_sums: [value(sums[0]), value(sums[1])],
            minus_8: minus(8, whole),
            minus_16: minus(16, whole),
            minus_32: [minus(32, sums[0]), minus(32, sums[1])],
        }
    }
}

simd_dispatch! {
    /// Rounds the groups from `first` on of all rows of `x` (`[rows, width]`): `[groups, rows]`.
    pub(super) fn round(to: &mut [Rounded], x: &[f32], width: usize, first: usize) {
        let rows = x.len() / width;
        for (group, to) in (first..).zip(to.chunks_exact_mut(rows)) {
            for (row, to) in to.iter_mut().enumerate() {
                *to = Rounded::new(&x[row * width..].as_chunks().0[group]);
            }
        }
    }
}
