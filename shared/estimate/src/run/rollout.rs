//! Memory while the policy generates answers.

use fleetune_shared::loop_commands::RESIDENT_SNAPSHOTS_MAX;
use fleetune_shared::recipe::{Generation, Online};
use fleetune_shared::{ByteSize, DecodeLimits, Estimate, ModelSpec, Recipe};

use crate::base_size::Base;
use crate::training::Training;
use crate::{F32, serving};

/// Tokens of a decoding pass, unless more answers are under way.
const PASS_TOKENS: usize = 512;

/// Returns the limits for a wave of the longest answers to prompts of `prompt_tokens`.
pub(crate) fn wave_limits(
    model: &ModelSpec,
    generation: &Generation,
    prompt_tokens: usize,
) -> DecodeLimits {
    let context_tokens = prompt_tokens + generation.max_completion_length;
    DecodeLimits {
        context_tokens,
        cache_tokens: generation.cache_tokens(prompt_tokens, model.shares_prefixes()),
        // A small wave cannot fill a pass.
        batch_tokens: PASS_TOKENS.max(generation.wave).min(generation.wave * context_tokens),
        sequences: generation.wave,
    }
}

/// Returns the limits for the longest answers to the longest prompts. `most` caps the answers that are
/// decoded at a time.
pub(super) fn rollout_limits(
    model: &ModelSpec,
    recipe: &Recipe,
    online: &Online,
    most: Option<usize>,
) -> DecodeLimits {
    let generation = &online.generation;
    let prompt = recipe.data.max_length.saturating_sub(generation.max_completion_length);
    let wave = most.map_or(generation.wave, |most| most.min(generation.wave));
    DecodeLimits {
        // A decoder that shrinks to its memory keeps the size of its passes.
        batch_tokens: wave_limits(model, generation, prompt).batch_tokens,
        ..wave_limits(model, &Generation { wave, ..*generation }, prompt)
    }
}

/// Memory of a run while it generates the longest answers to the longest prompts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rollout {
    /// All memory of the run at this time. The cache counts as `activations`.
    pub estimate: Estimate,
    /// KV cache and recurrent states.
    pub cache: ByteSize,
    /// Answers that are decoded at a time.
    pub sequences: usize,
}

impl Rollout {
    /// Estimates a loop that samples from its resident snapshots while it holds accumulated gradients.
    pub(super) fn of_loop(base: &Base<'_>, recipe: &Recipe, policy: &Training<'_>) -> Self {
        let snapshot = serving::number(recipe.quantization, policy.device()) * policy.parameters();
        let mut always = policy.always;
        always.gradients.0 += F32 * policy.parameters();
        // `within` counts the first snapshot.
        always.adapter.0 += snapshot * (RESIDENT_SNAPSHOTS_MAX as u64 - 1);
        Self::within(base, recipe, &DecodeLimits::for_loop(recipe), policy, always)
    }

    /// Adds a decoder of these limits to the parts that exist `always`.
    pub(super) fn within(
        base: &Base<'_>,
        recipe: &Recipe,
        limits: &DecodeLimits,
        policy: &Training<'_>,
        always: Estimate,
    ) -> Self {
        let (how, device) = (recipe.quantization, policy.device());
        // The decoder has a copy of the adapter, in the dtype of its cache.
        let copied = if recipe.method.makes_adapter() { policy.parameters() } else { 0 };
        let decoder = serving::decoder(base, how, limits, device);
        let images = policy.tower.as_ref().map_or(0, |tower| tower.decoding(base, limits));
        let estimate = Estimate {
            adapter: ByteSize(always.adapter.0 + serving::number(how, device) * copied),
            activations: ByteSize(decoder.activations.0 + images),
            logits: decoder.logits,
            workspace: decoder.workspace,
            ..always
        };
        let cache = ByteSize(serving::cache(base, how, limits, device));
        Self { estimate, cache, sequences: limits.sequences }
    }
}
