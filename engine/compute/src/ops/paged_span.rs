//! The place of a sequence in a paged cache.

use std::ops::Range;

use fleetune_basics::KV_BLOCK_TOKENS;

/// The tokens of one sequence in a pass, and the blocks of its keys and values.
#[derive(Clone, Debug)]
pub struct PagedSpan<'a> {
    /// Rows of `q`, `k` and `v`: one while decoding, a chunk of the prompt before.
    pub rows: Range<usize>,
    /// Position of the first row in the sequence.
    pub position: usize,
    /// Position `p` is in the block `blocks[p / KV_BLOCK_TOKENS]`. Entries that lie before the
    /// window of all rows are not read and may be anything. A block may hold stale numbers beyond
    /// the last row, even NaN.
    pub blocks: &'a [u32],
}

impl PagedSpan<'_> {
    /// Returns the block that holds `position`, and its place in that block.
    #[must_use]
    pub fn locate(&self, position: usize) -> (usize, usize) {
        (self.blocks[position / KV_BLOCK_TOKENS] as usize, position % KV_BLOCK_TOKENS)
    }

    /// Returns the place of `position` in the cache, counted over all blocks.
    pub(crate) fn slot(&self, position: usize) -> usize {
        let (block, place) = self.locate(position);
        block * KV_BLOCK_TOKENS + place
    }

    /// Returns the length of the sequence after the pass.
    pub(crate) fn keys(&self) -> usize {
        self.position + self.rows.len()
    }
}
