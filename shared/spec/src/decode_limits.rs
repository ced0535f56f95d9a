//! Sizes of a batched decoder, which the engine allocates and the estimates count.

use serde::{Deserialize, Serialize};

use fleetune_basics::{Device, KV_BLOCK_TOKENS, Recurrence};

use crate::limits::SERVER_SEQUENCES_MIN;
use crate::recipe::Generation;
use crate::{ModelSpec, Recipe};

/// Bytes of recurrent states that a server holds by default.
const STATE_BYTES_MAX: u64 = 1 << 30;
/// Tokens in the cache of a loop for each answer under way.
const LOOP_TOKENS_PER_SEQUENCE: usize = 128;

/// Prompts whose recurrent states a full decoder keeps: a system prompt, and the question of a group.
const PROMPT_STATES_MAX: usize = 2;

/// Limits of a batched decoder.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DecodeLimits {
    /// Tokens of one prompt with its answer (vLLM's `max_model_len`).
    pub context_tokens: usize,
    /// Tokens whose keys and values the cache holds, for all sequences together. At least
    /// `context_tokens`.
    pub cache_tokens: usize,
    /// Tokens in one pass (`max_num_batched_tokens`). A long prompt delays other answers by the
    /// time of this many.
    pub batch_tokens: usize,
    /// Answers under way at a time (`max_num_seqs`). A pass holds logits for this many rows, and each
    /// has its recurrent states.
    pub sequences: usize,
}

impl ModelSpec {
    /// Returns the bytes of the recurrent states that decoding holds for each sequence.
    #[must_use]
    pub fn state_bytes(&self) -> u64 {
        let elements = |state: &Recurrence| state.state_elements() as u64;
        size_of::<f32>() as u64 * self.live_graph().states.iter().map(elements).sum::<u64>()
    }
}

/// Returns the number of recurrent states that a decoder holds for common prompts, in addition to those
/// of its `sequences`. A decoder for one sequence has none, so that it fits the least memory.
#[must_use]
pub fn prompt_states(model: &ModelSpec, sequences: usize) -> usize {
    let has_any = model.is_recurrent() && model.shares_prefixes();
    if has_any { (sequences / 2).min(PROMPT_STATES_MAX) } else { 0 }
}

impl DecodeLimits {
    /// Returns the defaults of a server. A model with large recurrent states gets fewer sequences.
    #[must_use]
    pub fn for_serving(model: &ModelSpec, device: Device) -> Self {
        let context_tokens = model.max_position_embeddings.min(8192);
        let (batch_tokens, sequences) = match device {
            Device::Cpu => (128, 32),
            Device::Cuda => (512, 64),
        };
        let fitting = (STATE_BYTES_MAX / model.state_bytes().max(1)) as usize;
        let sequences = fitting.clamp(SERVER_SEQUENCES_MIN, sequences);
        Self { context_tokens, cache_tokens: context_tokens.max(8192), batch_tokens, sequences }
    }

    /// Returns the limits for the answers to a recipe's `eval_tasks`. The cache is small, so that it
    /// rarely needs more memory than a training step; long answers then wait for each other.
    #[must_use]
    pub fn for_tasks(recipe: &Recipe) -> Self {
        let (context_tokens, sequences) = (recipe.data.max_length, recipe.evaluation.micro_batch);
        let all = sequences * (context_tokens + KV_BLOCK_TOKENS);
        let cache_tokens = all.min(4096).max(context_tokens);
        Self { context_tokens, cache_tokens, batch_tokens: all.min(512).max(sequences), sequences }
    }

    /// Returns the limits of `task: generate`. The cache holds short prompts with half of their longest
    /// answers; longer sequences wait for each other.
    #[must_use]
    pub fn for_generation(generation: &Generation, context_tokens: usize) -> Self {
        let usual = (128 + generation.max_completion_length / 2).min(context_tokens);
        let sequences = generation.wave;
        let all = sequences * (usual + 2 * KV_BLOCK_TOKENS);
        let batch_tokens = all.min(512).max(sequences);
        Self { context_tokens, cache_tokens: all.max(context_tokens), batch_tokens, sequences }
    }

    /// Returns the limits of `task: loop`. Sequences that exceed the cache wait for each other.
    #[must_use]
    pub fn for_loop(recipe: &Recipe) -> Self {
        let context_tokens = recipe.data.max_length;
        let sequences = recipe.max_num_seqs().unwrap_or(1);
        let cache_tokens = (sequences * LOOP_TOKENS_PER_SEQUENCE).max(context_tokens);
        let batch_tokens = cache_tokens.min(512).max(sequences);
        Self { context_tokens, cache_tokens, batch_tokens, sequences }
    }

    /// Returns the number of blocks in the cache.
    #[must_use]
    pub fn cache_blocks(&self) -> usize {
        self.cache_tokens.max(self.context_tokens).div_ceil(KV_BLOCK_TOKENS)
    }
}
