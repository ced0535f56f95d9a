//! Masks of attention: one bit for each query and key, see [`AttentionShape::mask`](super::AttentionShape::mask).

use super::gates::check;
use crate::tensor::simd::simd_dispatch;
use crate::tensor::{DType, Tensor};
use crate::{EngineError, Result};

/// Keys in a word of a mask.
pub(super) const WORD_KEYS: usize = u32::BITS as usize;

/// Checks that `mask` has `rows` rows with bits for sequences of `lengths` keys, and returns the words
/// of a row.
pub(super) fn words_of(
    mask: &Tensor,
    rows: usize,
    lengths: impl Iterator<Item = usize>,
) -> Result<usize> {
    let (words, keys) = (mask.dim(1)?, lengths.max().unwrap_or(0));
    check("a mask", mask, &[rows, words], &[DType::U32])?;
    if words * WORD_KEYS < keys {
        return Err(EngineError::internal(format!(
            "a mask of {words} words a row for {keys} keys"
        )));
    }
    Ok(words)
}

/// A mask on the CPU.
#[derive(Debug)]
pub(crate) struct KeyMask {
    bits: Vec<u32>,
    words: usize,
}

impl KeyMask {
    /// Copies a mask after the checks of [`words_of`].
    pub(super) fn read(
        mask: &Tensor,
        rows: usize,
        lengths: impl Iterator<Item = usize>,
    ) -> Result<Self> {
        Ok(Self { words: words_of(mask, rows, lengths)?, bits: mask.flatten_all()?.to_vec1()? })
    }

    /// Returns the bits of a query.
    pub(super) fn row(&self, row: usize) -> &[u32] {
        &self.bits[row * self.words..][..self.words]
    }
}

/// Returns whether a row of a mask has the bit of `key`.
pub(crate) fn allows(row: &[u32], key: usize) -> bool {
    row[key / WORD_KEYS] >> (key % WORD_KEYS) & 1 == 1
}

simd_dispatch! {
    /// Replaces those `scores` by `value` whose keys a row of a mask lacks. They start at key `first`.
    pub(super) fn hide(scores: &mut [f32], row: &[u32], first: usize, value: f32) {
        let (mut key, mut rest) = (first, scores);
        while !rest.is_empty() {
            let count = (WORD_KEYS - key % WORD_KEYS).min(rest.len());
            let word = row[key / WORD_KEYS] >> (key % WORD_KEYS);
            let (scores, later) = rest.split_at_mut(count);
            for (score, bit) in scores.iter_mut().zip(0u32..) {
                *score = if word.wrapping_shr(bit) & 1 == 1 { *score } else { value };
            }
            (key, rest) = (key + count, later);
        }
    }
}
