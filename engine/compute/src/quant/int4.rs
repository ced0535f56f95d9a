//! Repacking of the 4-bit integers of AWQ, GPTQ and compressed-tensors into ggml's Q4_0 and Q4_1.
//!
//! In all three a weight is `scale · (code − zero)`, where a group of inputs shares the scale and the
//! zero point. Eight codes fill a little-endian word, from its lowest bits.
//!
//! ```text
//!                       codes          scales, zero points
//!   AWQ                 [in, out / 8]  [groups, out]        codes in the order 0 2 4 6 1 3 5 7
//!   GPTQ                [in / 8, out]  [groups, out]
//!   compressed-tensors  [out, in / 8]  [out, groups]
//! ```
//!
//! The codes are kept. Only the scale, and Q4_1's `−zero · scale`, are rounded to f16.

use std::array::from_fn;

use candle_core::quantized::GgmlDType;
use half::f16;
use rayon::prelude::*;

use crate::{EngineError, Result};

/// Weights in a block of ggml.
const BLOCK: usize = 32;
/// Codes in a word.
const PER_WORD: usize = 8;
/// Rows that one core repacks at a time. Their codes of one input fill a cache line in AWQ.
const TASK_ROWS: usize = 128;
/// Place in a word of AWQ of each of its eight outputs.
pub const AWQ_PLACES: [usize; PER_WORD] = [0, 4, 1, 5, 2, 6, 3, 7];
/// Zero point of a symmetric weight.
const MIDDLE: u8 = 8;

/// Arrangement of codes, scales and zero points.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CodeLayout {
    Awq,
    Gptq,
    CompressedTensors,
}

impl CodeLayout {
    /// Returns the index of the scale of a row and a group, among the scales of all `rows` and `groups`.
    #[inline]
    #[must_use]
    pub fn place_of_scale(self, [row, group]: [usize; 2], [rows, groups]: [usize; 2]) -> usize {
        if self == Self::CompressedTensors { row * groups + group } else { group * rows + row }
    }
}

/// The tensors of one weight, as its file has them.
#[derive(Clone, Copy, Debug)]
pub struct Int4Matrix<'a> {
    pub layout: CodeLayout,
    /// `[out, in]`.
    pub dims: [usize; 2],
    /// Inputs that share a scale; the last group may have fewer.
    pub group: usize,
    pub codes: &'a [[u8; 4]],
    pub scales: &'a [f32],
    /// One for each scale; `None` if all are 8.
    pub zeros: Option<&'a [u8]>,
}

impl Int4Matrix<'_> {
    /// Writes the matrix to `out` as blocks of `kind`, which is Q4_1, or Q4_0 if there are no zero points.
    /// Returns the norm of the scales' rounding errors over the norm of the scales; it is not finite if a
    /// constant exceeds f16.
    ///
    /// # Errors
    /// [`EngineError::internal`] if the sizes do not agree.
    pub fn repack_into(&self, kind: GgmlDType, out: &mut [u8]) -> Result<f64> {
        if !self.fits(kind, out.len()) {
            return Err(EngineError::internal(format!("{:?} does not fit {kind:?}", self.dims)));
        }
        let row_bytes = out.len() / self.dims[0];
        let tasks = out.par_chunks_mut(TASK_ROWS * row_bytes).enumerate();
        let sums = tasks.map(|(task, out)| self.repack_rows(task * TASK_ROWS, kind, out));
        let sums: Vec<[f64; 2]> = sums.collect();
        let [errors, scales] = [0, 1].map(|at| sums.iter().map(|it| it[at]).sum::<f64>());
        Ok(if errors == 0.0 { 0.0 } else { (errors / scales).sqrt() })
    }

    fn groups(&self) -> usize {
        self.dims[1].div_ceil(self.group)
    }

    /// Returns whether all tensors have their sizes, and the blocks take `bytes`.
    fn fits(&self, kind: GgmlDType, bytes: usize) -> bool {
        let [rows, width] = self.dims;
        let is_blocks = |count: usize| count > 0 && count.is_multiple_of(BLOCK);
        let has_kind = kind == GgmlDType::Q4_1 || kind == GgmlDType::Q4_0 && self.zeros.is_none();
        has_kind
            && rows > 0
            && is_blocks(width)
            && is_blocks(self.group)
            && (self.layout == CodeLayout::CompressedTensors || rows.is_multiple_of(PER_WORD))
            && self.codes.len() == rows * width / PER_WORD
            && self.scales.len() == rows * self.groups()
            && self.zeros.is_none_or(|it| it.len() == self.scales.len())
            && bytes == rows * width / BLOCK * kind.type_size()
    }

    /// Fills `out` with the rows from `first` on. Returns the sums of squares of the scales' errors and of
    /// the scales.
    fn repack_rows(&self, first: usize, kind: GgmlDType, out: &mut [u8]) -> [f64; 2] {
        let (size, blocks, groups) = (kind.type_size(), self.dims[1] / BLOCK, self.groups());
        let (mut errors, mut scales) = (0.0, 0.0);
        for block in 0..blocks {
            let group = block * BLOCK / self.group;
            let octets = out.chunks_mut(PER_WORD * blocks * size);
            for (first, out) in (first..).step_by(PER_WORD).zip(octets) {
                let nibbles = self.nibbles(first, block);
                for (at, out) in out.chunks_exact_mut(blocks * size).enumerate() {
                    let (scale, zero) = self.constants(first + at, group, groups);
                    let rounded = f16::from_f32(scale);
                    let out = &mut out[block * size..][..size];
                    out[..2].copy_from_slice(&rounded.to_le_bytes());
                    if kind == GgmlDType::Q4_1 {
                        let minimum = f16::from_f32(-f32::from(zero) * rounded.to_f32());
                        out[2..4].copy_from_slice(&minimum.to_le_bytes());
                        errors += if minimum.is_finite() { 0.0 } else { f64::INFINITY };
                    }
                    out[size - BLOCK / 2..].copy_from_slice(&nibbles[at]);
                    errors += f64::from(rounded.to_f32() - scale).powi(2);
                    scales += f64::from(scale).powi(2);
                }
            }
        }
        [errors, scales]
    }

    /// Returns the scale and the zero point of one of the `groups` of a row.
    #[inline]
    fn constants(&self, row: usize, group: usize, groups: usize) -> (f32, u8) {
        let at = self.layout.place_of_scale([row, group], [self.dims[0], groups]);
        (self.scales[at], self.zeros.map_or(MIDDLE, |zeros| zeros[at]))
    }

    /// Returns the codes of a block in the eight rows from `first` on, as ggml orders them: byte `i` has
    /// the codes `i` and `i + 16`. Rows beyond the matrix repeat the last one.
    #[inline]
    fn nibbles(&self, first: usize, block: usize) -> [[u8; BLOCK / 2]; PER_WORD] {
        let [rows, width] = self.dims;
        let word = |at: usize| u64::from(u32::from_le_bytes(self.codes[at]));
        let (row_step, word_step) = match self.layout {
            CodeLayout::Gptq => (1, rows),
            CodeLayout::CompressedTensors => (width / PER_WORD, 1),
            CodeLayout::Awq => {
                let of_input = |input| word(((block * BLOCK + input) * rows + first) / PER_WORD);
                let bytes: [_; BLOCK / 2] = from_fn(|i| paired(of_input(i), of_input(i + 16)));
                return AWQ_PLACES.map(|place| from_fn(|i| bytes[i][place]));
            }
        };
        from_fn(|at| {
            let start = (first + at).min(rows - 1) * row_step + 4 * block * word_step;
            let words: [u64; 4] = from_fn(|index| word(start + index * word_step));
            paired(words[0] | words[1] << 32, words[2] | words[3] << 32)
        })
    }
}

/// Returns the bytes of which the `i`-th has code `i` of `low` in its low half, and that of `high` above.
#[inline]
fn paired(low: u64, high: u64) -> [u8; 16] {
    const EVEN: u64 = 0x0f0f_0f0f_0f0f_0f0f;
    let even = (low & EVEN | (high & EVEN) << 4).to_le_bytes();
    let odd = (low >> 4 & EVEN | high & !EVEN).to_le_bytes();
    from_fn(|i| if i % 2 == 0 { even[i / 2] } else { odd[i / 2] })
}
