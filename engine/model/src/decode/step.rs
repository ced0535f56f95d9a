//! Decoding of one sequence, step by step, with the logits of each step.

use fleetune_compute::tensor::Tensor;
use fleetune_compute::tensor::slices::tensor;
use fleetune_spec::KV_BLOCK_TOKENS;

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
    /// The model's adapter at the first step; `None` while nothing is computed.
    adapter: Option<ResidentAdapter>,
    tokens: Vec<u32>,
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
        self.tokens.len()
    }

    /// Returns whether the cache is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.tokens.is_empty()
    }
}

impl Model {
    /// Processes `tokens` after those in `cache` and returns the logits of the next token, `[V]`,
    /// on the CPU.
    ///
    /// # Errors
    /// As [`Self::logits`].
    pub fn step(&self, tokens: &[u32], cache: &mut KvCache) -> Result<Tensor> {
        check_ids(tokens, self.spec.head_rows())?;
        let position = if cache.adapter.is_some() { cache.len() } else { 0 };
        let length = cache.len() + tokens.len();
        let text = [&cache.tokens, tokens].concat();
        let blocks = length.div_ceil(KV_BLOCK_TOKENS);
        cache.cache.grow(self, blocks.next_power_of_two(), 1)?;
        let adapter = match cache.adapter.take() {
            Some(adapter) => adapter,
            None => self.attached()?,
        };
        let blocks = Vec::from_iter(0..blocks as u32);
        let run = Run {
            text: text.as_slice().into(),
            slot: 0,
            position,
            length,
            blocks: &blocks,
            adapter: &adapter,
            logits: 1,
        };
        let mut last = Vec::<f32>::new();
        self.decode(&[run], &cache.cache, 1, |logits, _| {
            last = logits.flatten_all()?.to_vec1()?;
            Ok(())
        })?;
        cache.tokens = text;
        cache.adapter = Some(adapter);
        let count = last.len();
        tensor(last, &[count])
    }
}
