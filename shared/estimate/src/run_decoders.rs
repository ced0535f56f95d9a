//! Limits of the decoders of a training run.
//!
//! On a GPU they grow only into memory that the undivided run needs anyway, however it keeps its
//! activations. So wherever that estimate fits, they depend neither on the memory nor on checkpointing and
//! offloading, and a resumed run has the same passes, which round alike. With less memory they shrink.
//!
//! Tasks of a new run can use more, see [`crate::task_decoder`].

use fleetune_shared::recipe::Generation;
use fleetune_shared::sample_answers::validation_limits;
use fleetune_shared::{ByteSize, DecodeLimits, Device, Estimate, ModelSpec, Recipe};

use crate::base_size::Base;
use crate::decoder_sizes::{DecoderSizes, whole_cache};
use crate::run::{Run, wave_limits};
use crate::run_plan::estimate_undivided;

/// A run whose decoders are sized.
#[derive(Clone, Copy, Debug)]
pub struct RunDecoders<'a> {
    model: &'a ModelSpec,
    recipe: &'a Recipe,
    device: Device,
    /// Memory of the run, if that is less than its undivided estimate.
    scarce: Option<ByteSize>,
}

impl<'a> RunDecoders<'a> {
    /// Describes a run that may use `memory`, or any amount.
    #[must_use]
    pub fn new(
        model: &'a ModelSpec,
        recipe: &'a Recipe,
        device: Device,
        memory: Option<ByteSize>,
    ) -> Self {
        let estimate = estimate_undivided(model, recipe, device).total();
        Self { model, recipe, device, scarce: memory.filter(|it| *it < estimate) }
    }

    /// Returns the limits of a rollout whose longest prompt has `prompt_tokens`.
    #[must_use]
    pub fn rollout(&self, generation: &Generation, prompt_tokens: usize) -> DecodeLimits {
        // Answers end at different times, so those under way can belong to all prompts.
        let group = (generation.wave / generation.prompts()).clamp(1, generation.group_eval);
        let spread = wave_limits(self.model, &Generation { group, ..*generation }, prompt_tokens);
        self.fitted(wave_limits(self.model, generation, prompt_tokens), spread.cache_tokens)
    }

    /// Returns the limits for `eval_tasks` with this many `answers`, of up to `tokens` with their prompts.
    #[must_use]
    pub fn tasks(&self, answers: usize, tokens: usize) -> DecodeLimits {
        let usual = validation_limits(self.recipe, self.model);
        self.fitted(usual, whole_cache(answers.min(usual.sequences), tokens))
    }

    /// Estimates the run while a decoder with these limits answers.
    #[must_use]
    pub fn estimate(&self, limits: &DecodeLimits) -> Estimate {
        let base = Base::of(self.model);
        Run::new(&base, self.recipe, self.device).with_decoder(&base, self.recipe, limits)
    }

    fn fitted(&self, usual: DecodeLimits, cache_tokens_max: usize) -> DecodeLimits {
        if self.device == Device::Cpu {
            return usual;
        }
        let least = DecodeLimits { cache_tokens: usual.context_tokens, sequences: 1, ..usual };
        let most = DecodeLimits { cache_tokens: usual.cache_tokens.max(cache_tokens_max), ..usual };
        let base = Base::of(self.model);
        let within = |recipe: &Recipe, memory: ByteSize| {
            let run = Run::new(&base, recipe, self.device);
            let need = |limits: &DecodeLimits| run.with_decoder(&base, recipe, limits).total();
            DecoderSizes { least, usual, most }.within(memory, need)
        };
        let steady = [false, true].map(|offloads| {
            let recipe = self.recipe.with_offloading(offloads);
            within(&recipe, estimate_undivided(self.model, &recipe, self.device).total())
        });
        let shrunk = self.scarce.map(|memory| within(self.recipe, memory));
        let size = |it: &DecodeLimits| (it.cache_tokens, it.sequences);
        steady.into_iter().chain(shrunk).min_by_key(size).unwrap_or(usual)
    }
}
