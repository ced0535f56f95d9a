//! Decoding of one sequence, step by step, as programs written for the releases call it.

use fleetune_compute::tensor::Tensor;
use fleetune_compute::tensor::slices::tensor;
use fleetune_shared::KV_BLOCK_TOKENS;

use crate::decode::cache::PagedCache;
use crate::decode::pass::Run;
use crate::decoder::check_ids;
use crate::resident::ResidentAdapter;
use crate::{Model, Result};

/// Keys and values of one sequence, on the model's device. [`Decoder`](crate::decode::Decoder)
/// serves many.
#[derive(Debug, Default)]
pub struct KvCache {
    cache: PagedCache,
    /// The model's adapter at the first step.
    adapter: Option<ResidentAdapter>,
    len: usize,
}

impl KvCache {
    /// Creates an empty cache for a new sequence.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the number of cached tokens.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether the cache is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Removes all tokens after the first `tokens`. Returns the number of tokens left.
    pub fn truncate(&mut self, tokens: usize) -> usize {
        self.len = self.len.min(tokens);
        self.len
    }
}

impl Model {
    /// Processes `tokens` after those in `cache` and returns the logits of the next token, `[V]`,
    /// on the CPU.
    ///
    /// # Errors
    /// As [`Self::logits`].
    pub fn step(&self, tokens: &[u32], cache: &mut KvCache) -> Result<Tensor> {
        check_ids(tokens, self.spec.vocab_size)?;
        let (position, length) = (cache.len, cache.len + tokens.len());
        let blocks = length.div_ceil(KV_BLOCK_TOKENS);
        cache.cache.grow(self.ops.decoding(), &self.spec, blocks.next_power_of_two())?;
        let adapter = match cache.adapter.take().filter(|_| position > 0) {
            Some(adapter) => adapter,
            None => self.attached()?,
        };
        let (adapter, blocks) = (cache.adapter.insert(adapter), Vec::from_iter(0..blocks as u32));
        let run = Run { ids: tokens, position, length, blocks: &blocks, adapter, logits: 1 };
        let mut last = Vec::new();
        self.decode(&[run], &cache.cache, 1, &mut |_, _, logits| last = logits.to_vec())?;
        cache.len = length;
        let count = last.len();
        tensor(last, &[count])
    }
}
