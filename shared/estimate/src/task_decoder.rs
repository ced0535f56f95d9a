//! The decoder of a run's `eval_tasks` on a GPU, if the recipe leaves its size open.
//!
//! Between steps a run holds no activations, so the decoder grows into all of the run's memory. A run
//! never needs that to fit: its estimate counts [`DecodeLimits::for_tasks`].

use fleetune_shared::recipe::HeldOut;
use fleetune_shared::{ByteSize, DecodeLimits, Device, ModelSpec, Recipe};

use crate::base_size::Base;
use crate::decoder_sizes::{DecoderSizes, SEQUENCES_MAX, filling_pass, whole_cache};
use crate::run::Run;

/// Decoder of tasks whose size follows the memory.
#[derive(Clone, Copy, Debug)]
pub struct TaskDecoder<'a> {
    model: &'a ModelSpec,
    recipe: &'a Recipe,
    sizes: DecoderSizes,
}

impl<'a> TaskDecoder<'a> {
    /// Describes the decoder for this many `answers`, of up to `tokens` with their prompts.
    ///
    /// Returns `None` without tasks, on the CPU, and if the recipe has `per_device_eval_batch_size`.
    /// [`RunDecoders::tasks`](crate::RunDecoders::tasks) then gives the limits.
    #[must_use]
    pub fn of(
        model: &'a ModelSpec,
        recipe: &'a Recipe,
        device: Device,
        answers: usize,
        tokens: usize,
    ) -> Option<Self> {
        if device == Device::Cpu
            || recipe.evaluation.tasks.is_none()
            || recipe.keys().per_device_eval_batch_size.is_some()
        {
            return None;
        }
        let estimated = DecodeLimits::for_tasks(recipe);
        let sequences = answers.min(SEQUENCES_MAX);
        let cache_tokens = whole_cache(sequences, tokens).max(estimated.cache_tokens);
        let most = DecodeLimits {
            cache_tokens,
            batch_tokens: filling_pass(model).min(cache_tokens).max(estimated.batch_tokens),
            sequences: sequences.max(estimated.sequences),
            ..estimated
        };
        let mut usual = estimated;
        // Without recurrent states, a further answer costs only a row of logits. The cache alone then
        // decides: 12,000 tokens hold 12 answers of 1,000 tokens, or 60 of 200.
        if model.state_bytes() == 0 {
            usual.sequences = most.sequences;
            usual.batch_tokens = usual.batch_tokens.max(most.sequences);
        }
        let least = DecodeLimits { cache_tokens: usual.context_tokens, sequences: 1, ..estimated };
        Some(Self { model, recipe, sizes: DecoderSizes { least, usual, most } })
    }

    /// Describes the decoder for the most answers that a recipe can have, whatever its data.
    #[must_use]
    pub fn largest(model: &'a ModelSpec, recipe: &'a Recipe, device: Device) -> Option<Self> {
        let has_file = recipe.evaluation.tasks.as_ref()?.file().is_some();
        let answers = match recipe.data.held_out {
            _ if has_file => usize::MAX,
            HeldOut::Rows(rows) => rows as usize,
            _ => recipe.data.held_out_rows_max.unwrap_or(usize::MAX),
        };
        Self::of(model, recipe, device, answers, recipe.data.max_length)
    }

    /// Returns the limits for a run that may use `memory`.
    ///
    /// A resumed run keeps its `earlier` limits if they fit, because other passes round differently.
    #[must_use]
    pub fn limits(&self, memory: ByteSize, earlier: Option<DecodeLimits>) -> DecodeLimits {
        let base = Base::of(self.model);
        let run = Run::new(&base, self.recipe, Device::Cuda);
        let need = |limits: &DecodeLimits| run.with_decoder(&base, self.recipe, limits).total();
        let context_tokens = self.sizes.usual.context_tokens;
        match earlier {
            Some(it) if it.context_tokens == context_tokens && need(&it) <= memory => it,
            _ => self.sizes.within(memory, need),
        }
    }

    /// Returns the memory with which [`Self::limits`] gives the most.
    pub(crate) fn useful(&self) -> ByteSize {
        let base = Base::of(self.model);
        let run = Run::new(&base, self.recipe, Device::Cuda);
        self.sizes.useful(|limits| run.with_decoder(&base, self.recipe, limits).total())
    }
}
