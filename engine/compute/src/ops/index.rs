//! The choice of keys for indexed attention (Qwen4).
//!
//! ```text
//!   index keys ───▶ pool_keys ─▶ norm, rotary ─┐
//!   index queries ─────────────▶ norm, rotary ─┴▶ select_keys ─▶ mask of attention
//! ```
//!
//! The tokens of a sequence form groups. A query attends to the complete groups with the highest
//! scores, and to the tokens of its own group while that is unfinished. No gradient flows through the
//! choice. Training lays its examples into a cache that it drops afterwards.

use fleetune_basics::KV_BLOCK_TOKENS;

use super::PagedSpan;
use super::gates::check;
use super::mask::WORD_KEYS;
use crate::tensor::slices::{edit, view};
use crate::tensor::{DType, Tensor};
use crate::{EngineError, Result};

/// Sizes and sequences of an indexer.
#[derive(Clone, Debug)]
pub struct IndexShape<'a> {
    /// Query heads; they share one key head.
    pub heads: usize,
    pub head_dim: usize,
    /// Tokens of a group.
    pub group_tokens: usize,
    /// Most complete groups that a query attends to.
    pub groups_max: usize,
    /// Sequences in the order of their rows, which they cover. All their blocks are read.
    pub spans: &'a [PagedSpan<'a>],
}

impl IndexShape<'_> {
    /// Returns whether a query with `keys` keys, its own included, must choose among them.
    #[must_use]
    pub fn chooses(&self, keys: usize) -> bool {
        keys / self.group_tokens > self.groups_max
    }

    /// Returns the words in a row of the mask; `None` if no query must choose.
    pub(super) fn mask_words(&self) -> Option<usize> {
        let keys = self.spans.iter().map(PagedSpan::keys).max()?;
        self.chooses(keys).then(|| keys.div_ceil(WORD_KEYS))
    }

    /// Iterates over the span and the position of each row.
    pub(super) fn rows(&self) -> impl Iterator<Item = (&PagedSpan<'_>, usize)> {
        self.spans.iter().flat_map(|span| (span.position..span.keys()).map(move |at| (span, at)))
    }

    /// Returns whether the token at `position` completes a group.
    pub(super) fn ends_group(&self, position: usize) -> bool {
        (position + 1).is_multiple_of(self.group_tokens)
    }

    /// Checks the sizes, the spans, keys `k`, queries `q` and a cache of the dtype `storage`.
    pub(super) fn check(
        &self,
        q: Option<&Tensor>,
        k: &Tensor,
        cache: &Tensor,
        storage: DType,
    ) -> Result<()> {
        let sizes = [self.heads, self.head_dim, self.group_tokens, self.groups_max];
        if sizes.contains(&0) {
            let why = format!("an indexer's heads, head size, group size and groups are {sizes:?}");
            return Err(EngineError::internal(why));
        }
        let (mut rows, blocks) = (0, cache.dim(0)?);
        for span in self.spans {
            let read = span.blocks.get(..span.keys().div_ceil(KV_BLOCK_TOKENS));
            let known =
                read.is_some_and(|read| read.iter().all(|block| (*block as usize) < blocks));
            if span.rows.start != rows || !known {
                let why =
                    format!("{span:?}, expected rows from {rows} on and blocks below {blocks}");
                return Err(EngineError::internal(why));
            }
            rows += span.rows.len();
        }
        check("index keys", k, &[rows, self.head_dim], &[DType::F32])?;
        if let Some(q) = q {
            check("index queries", q, &[rows, self.heads * self.head_dim], &[DType::F32])?;
        }
        check("cached index keys", cache, &[blocks, KV_BLOCK_TOKENS * self.head_dim], &[storage])
    }
}

/// The operations of an indexer. Its cache has one key for each token: the key of the whole group for
/// the last token of a group, and the token's own key for the others. Activations are f32.
///
/// # Errors
/// Every method fails for other shapes or dtypes than stated, and if the device fails.
pub trait IndexOps {
    /// Allocates a cache, `[blocks, KV_BLOCK_TOKENS · head_dim]` in the dtype
    /// [`DecodeOps::storage`](super::DecodeOps::storage).
    fn index_blocks(&self, blocks: usize, head_dim: usize) -> Result<Tensor>;

    /// Writes `k` (`[T, head_dim]`) to `cache`. Returns `[T, head_dim]`: the mean key of the group for
    /// each row that completes one, and zeros for other rows.
    fn pool_keys(&self, k: &Tensor, cache: &Tensor, shape: &IndexShape<'_>) -> Result<Tensor>;

    /// Writes the rows of `pooled` (`[T, head_dim]`) that complete a group to `cache`, and chooses the
    /// keys of each row of `q` (`[T, heads · head_dim]`). The score of a group is `Σ max(q · key, 0)`
    /// over the heads; among equal scores the earlier group wins.
    ///
    /// Returns a [mask](super::AttentionShape::mask), or `None` if all queries attend to all their keys.
    fn select_keys(
        &self,
        q: &Tensor,
        pooled: &Tensor,
        cache: &Tensor,
        shape: &IndexShape<'_>,
    ) -> Result<Option<Tensor>>;
}

/// Writes the rows of `new` to `cache` whose position is `wanted`.
pub(super) fn write_keys(
    new: &Tensor,
    cache: &Tensor,
    shape: &IndexShape<'_>,
    wanted: impl Fn(usize) -> bool,
) -> Result<()> {
    let (new, size) = (view(new)?, shape.head_dim);
    edit(cache, |cache| {
        for ((span, position), key) in shape.rows().zip(new.chunks_exact(size)) {
            if wanted(position) {
                cache[span.slot(position) * size..][..size].copy_from_slice(key);
            }
        }
    })
}
