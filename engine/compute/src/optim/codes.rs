//! 8-bit codes for numbers between −1 and 1: the dynamic map of 8-bit optimizers.
//!
//! The values are [`dynamic8`] of `quant`. This module has a faster search, because every step
//! needs a code for every element. [`super::moment`] scales the blocks into range.

use std::sync::LazyLock;

use crate::quant::{Codebook, dynamic8, dynamic8_unsigned};
use crate::tensor::simd::simd_dispatch;

/// Entries of the table that has the codes of larger numbers.
const GRID: usize = 1 << 16;
/// Below this magnitude the grid is coarser than the distance between codes.
const SMALL: f32 = 1e-3;
/// Bits of an f32 without its sign, its exponent and the first five bits of its mantissa.
const LOW_BITS: u32 = 18;
const BUCKETS: usize = 1 << (u32::BITS - LOW_BITS);

/// A codebook with a fast search for the nearest code.
#[derive(Debug)]
pub struct CodeMap {
    codebook: &'static Codebook<256>,
    /// Nearest code for each of [`GRID`] evenly spaced numbers from −1 to 1.
    grid: Box<[u8; GRID]>,
    /// Table for small numbers, indexed by all of their bits except the last [`LOW_BITS`]. Near zero,
    /// numbers with the same index are closer to each other than codes are.
    buckets: Box<[NearestCodes; BUCKETS]>,
}

/// Nearest codes for a range of adjacent numbers.
#[derive(Clone, Copy, Debug)]
struct NearestCodes {
    /// Code of the lowest number.
    code: u8,
    /// Numbers above this midpoint have the next code.
    middle: f32,
}

impl CodeMap {
    /// Returns the map from −1 to 1, for first moments.
    pub fn signed() -> &'static Self {
        static MAP: LazyLock<CodeMap> = LazyLock::new(|| CodeMap::new(dynamic8()));
        &MAP
    }

    /// Returns the map from 0 to 1, with twice the resolution, for second moments.
    pub fn unsigned() -> &'static Self {
        static MAP: LazyLock<CodeMap> = LazyLock::new(|| CodeMap::new(dynamic8_unsigned()));
        &MAP
    }

    fn new(codebook: &'static Codebook<256>) -> Self {
        let nearest = |at: usize| codebook.nearest(at as f32 / HALF - 1.0);
        let bucket = |first: u32| {
            let ends = [first << LOW_BITS, (first << LOW_BITS) | ((1 << LOW_BITS) - 1)]
                .map(f32::from_bits);
            let code = codebook.nearest(ends[0].min(ends[1]));
            let middle = codebook.middles.get(usize::from(code)).copied();
            NearestCodes { code, middle: middle.unwrap_or(f32::INFINITY) }
        };
        let grid: Box<[u8]> = (0..GRID).map(nearest).collect();
        let stretches: Box<[NearestCodes]> = (0..BUCKETS as u32).map(bucket).collect();
        let sized = "one entry per index";
        Self {
            codebook,
            grid: grid.try_into().expect(sized),
            buckets: stretches.try_into().expect(sized),
        }
    }

    /// Returns the tables of `kernels/optimizer.cu`: all values and the midpoints between them, and
    /// the grid.
    pub(crate) fn tables(&self) -> (Vec<f32>, &[u8]) {
        ([&self.codebook.values()[..], &self.codebook.middles].concat(), &self.grid[..])
    }

    /// Returns the value of `code`.
    fn value(&self, code: u8) -> f32 {
        self.codebook.values()[usize::from(code)]
    }
}

simd_dispatch! {
    /// Decodes a block whose largest magnitude is `absmax`.
    pub(super) fn decode(map: &CodeMap, absmax: f32, codes: &[u8], into: &mut [f32]) {
        for (number, code) in into.iter_mut().zip(codes) {
            *number = map.value(*code) * absmax;
        }
    }
}

simd_dispatch! {
    /// Encodes a block of `elements`, whose largest magnitude is `absmax`, with the nearest codes.
    /// The codes are exact for small numbers and otherwise up to half a step of the 16-bit grid
    /// off, as in bitsandbytes on a CPU. Both tables are read and one result is selected, because a
    /// branch would be unpredictable.
    pub(super) fn encode(map: &CodeMap, absmax: f32, elements: &[f32], codes: &mut [u8]) {
        /// Number of elements for which table indices are computed together.
        const LANES: usize = 64;
        let (mut scaled, mut places) = ([0.0; LANES], [0; LANES]);
        for (codes, elements) in codes.chunks_mut(LANES).zip(elements.chunks(LANES)) {
            for ((number, place), from) in scaled.iter_mut().zip(&mut places).zip(elements) {
                *number = if absmax > 0.0 { from / absmax } else { 0.0 };
                *place = ((*number + 1.0) * HALF + INTEGER_THRESHOLD).to_bits();
            }
            for ((code, number), place) in codes.iter_mut().zip(&scaled).zip(&places) {
                let large = map.grid[*place as usize % GRID];
                let bucket = map.buckets[(number.to_bits() >> LOW_BITS) as usize];
                let small = bucket.code.wrapping_add(u8::from(*number > bucket.middle));
                *code = if number.abs() < SMALL { small } else { large };
            }
        }
    }
}

/// From here on f32 represents only integers. A number added to this is rounded, ties to even, and
/// stored in the last bits of the sum.
const INTEGER_THRESHOLD: f32 = (1 << 23) as f32;
/// Half of the number of grid steps from −1 to 1.
const HALF: f32 = (GRID - 1) as f32 / 2.0;

#[cfg(test)]
mod tests {
    use super::super::fixture::elements;
    use super::*;

    #[test]
    fn values_are_those_of_bitsandbytes() {
        assert_eq!(CodeMap::signed().codebook.values()[..], elements("bnb.AdamW8bit.qmap1"));
        assert_eq!(CodeMap::unsigned().codebook.values()[..], elements("bnb.AdamW8bit.qmap2"));
    }

    fn code(map: &CodeMap, number: f32) -> u8 {
        let mut code = [0];
        encode(map, 1.0, &[number], &mut code);
        code[0]
    }

    #[test]
    fn every_value_is_its_own_code() {
        for map in [CodeMap::signed(), CodeMap::unsigned()] {
            assert!((0..=255).all(|number| code(map, map.value(number)) == number));
        }
    }

    #[test]
    fn a_code_is_never_further_than_the_nearest_and_the_grid() {
        for map in [CodeMap::signed(), CodeMap::unsigned()] {
            let lowest = if map.value(0) < 0.0 { -1000 } else { 0 };
            for number in (lowest..=1000).map(|i| i as f32 / 1000.0) {
                let error = |code: u8| (map.value(code) - number).abs();
                let best = (0..=255).map(error).fold(f32::INFINITY, f32::min);
                assert!(error(code(map, number)) <= best + 2.0 / GRID as f32, "{number}");
            }
            assert_eq!(map.value(code(map, 0.0)), 0.0, "nothing stays nothing");
        }
    }

    /// Tests both sides of every midpoint and both ends of every range in the table.
    #[test]
    fn a_small_number_has_the_nearest_code() {
        for map in [CodeMap::signed(), CodeMap::unsigned()] {
            let middles =
                map.codebook.middles.iter().flat_map(|m| [m.next_down(), *m, m.next_up()]);
            let firsts = (0..BUCKETS as u32).map(|first| f32::from_bits(first << LOW_BITS));
            let elements = middles.chain(firsts.flat_map(|x| [x.next_down(), x]));
            for number in elements.filter(|number| number.abs() < SMALL) {
                assert_eq!(code(map, number), map.codebook.nearest(number), "{number:e}");
            }
        }
    }
}
