//! Codes and zero points of any number of bits, as the three libraries pack them into little-endian words.
//! Numbers follow each other from the lowest bit on, and one of 3 bits may continue in the next word.
//!
//! ```text
//!                       codes            zero points        w(n) = ⌈n · bits / 32⌉
//!   AWQ                 [in, w(out)]     [groups, w(out)]   in the order 0 2 4 6 1 3 5 7
//!   GPTQ                [w(in), out]     [groups, w(out)]
//!   compressed-tensors  [out, w(in)]     [w(out), groups]
//! ```

use fleetune_compute::quant::int4::{AWQ_PLACES, CodeLayout};
use rayon::prelude::*;

const WORD_BITS: usize = 32;
/// Rows that are unpacked together. Their words of one input fill a cache line in GPTQ.
const TILE_ROWS: usize = 16;

/// Returns the words that `count` numbers take.
pub(super) fn words(count: usize, bits: usize) -> usize {
    (count * bits).div_ceil(WORD_BITS)
}

/// Returns the numbers that fit into `words`.
pub(super) fn numbers(words: usize, bits: usize) -> usize {
    words * WORD_BITS / bits
}

/// Returns a word with 1 in each of its numbers, whose `bits` divide 32.
pub(super) fn ones(bits: usize) -> u32 {
    u32::MAX / ((1 << bits) - 1)
}

/// A tensor of packed numbers, whose shape has been checked.
#[derive(Clone, Copy)]
pub(super) struct Fields<'a> {
    pub(super) words: &'a [[u8; 4]],
    pub(super) bits: usize,
    pub(super) layout: CodeLayout,
}

impl Fields<'_> {
    /// Returns the codes of a weight `[rows, width]`, row by row.
    pub(super) fn codes(self, [rows, width]: [usize; 2]) -> Vec<u8> {
        let mut codes = vec![0; rows * width];
        codes.par_chunks_mut(TILE_ROWS * width).enumerate().for_each(|(tile, codes)| {
            let (first, count) = (tile * TILE_ROWS, codes.len() / width);
            for input in 0..width {
                for row in first..first + count {
                    codes[(row - first) * width + input] = match self.layout {
                        CodeLayout::Awq => self.in_line_of_outputs(input, row, rows),
                        CodeLayout::Gptq => self.number(row, rows, input),
                        CodeLayout::CompressedTensors => {
                            self.number(row * words(width, self.bits), 1, input)
                        }
                    };
                }
            }
        });
        codes
    }

    /// Returns the zero points of `rows` and `groups`, in the order of their scales.
    pub(super) fn zeros(self, [rows, groups]: [usize; 2]) -> Vec<u8> {
        let zero = |at: usize| match self.layout {
            CodeLayout::CompressedTensors => self.number(at % groups, groups, at / groups),
            CodeLayout::Awq | CodeLayout::Gptq => {
                self.in_line_of_outputs(at / rows, at % rows, rows)
            }
        };
        (0..rows * groups).map(zero).collect()
    }

    /// Returns the number of the output `row`, where each line has the numbers of all `rows`.
    #[inline]
    fn in_line_of_outputs(self, line: usize, row: usize, rows: usize) -> u8 {
        let place = row % AWQ_PLACES.len();
        let index =
            if self.layout == CodeLayout::Awq { row - place + AWQ_PLACES[place] } else { row };
        self.number(line * words(rows, self.bits), 1, index)
    }

    /// Returns the number at `index` among the numbers in every `step`-th word from `first` on.
    #[inline]
    fn number(self, first: usize, step: usize, index: usize) -> u8 {
        let (at, shift) = (index * self.bits / WORD_BITS, index * self.bits % WORD_BITS);
        let word = |at: usize| u64::from(u32::from_le_bytes(self.words[first + at * step]));
        let next = if shift + self.bits > WORD_BITS { word(at + 1) << WORD_BITS } else { 0 };
        ((word(at) | next) >> shift & ((1 << self.bits) - 1)) as u8
    }
}
