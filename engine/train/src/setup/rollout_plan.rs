//! Sizes of the passes and of the decoder of online RL, which follow the memory of a GPU.
//!
//! Other sizes round differently, and the run then samples other answers. So a resumed run keeps the
//! sizes of its checkpoint, unless it needs smaller ones to fit.

use fleetune_estimate::RunDecoders;
use fleetune_shared::{ByteSize, DecodeLimits, Device, Estimate, Notice};

use super::data::PromptData;
use crate::Observer;
use crate::checkpoint::{Inputs, RolloutSizes};
use crate::tasks::TaskSizing;

/// How online RL uses its memory.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RolloutPlan {
    pub(crate) sizes: RolloutSizes,
    /// Memory of the device while the run samples.
    pub(super) estimate: Estimate,
}

impl RolloutPlan {
    /// Sizes the decoder for `prompts`. Says so if a run with `earlier` inputs cannot keep its sizes.
    pub(super) fn of(
        sizing: TaskSizing<'_>,
        prompts: &PromptData,
        earlier: Option<&Inputs>,
        observer: &mut dyn Observer,
    ) -> Self {
        let (decoders, pass_rows) = (decoders(sizing), sizing.plan.pass_rows);
        let fitting = decoders.rollout(&prompts.online.generation, prompts.longest());
        let then = earlier.and_then(|inputs| inputs.rollouts);
        // A resumed run may have another `max_num_seqs`.
        let is_open = sizing.recipe.keys().max_num_seqs.is_none();
        let recorded =
            then.map(|it| it.decoder).filter(|it| is_open || it.sequences == fitting.sequences);
        let decoder = recorded.map_or(fitting, |recorded| within(fitting, recorded));

        let has_smaller_passes = earlier.is_some()
            && pass_rows.is_some()
            && pass_rows != then.and_then(|it| it.pass_rows);
        let has_shrunk = has_smaller_passes || recorded.is_some_and(|it| it != decoder);
        if has_shrunk && sizing.device == Device::Cuda {
            observer.notice(Notice::note(
                "to fit its memory, the run resumes with smaller passes or a smaller KV cache than \
                 it had; that changes the rounding",
            ));
        }
        let estimate = sizing.plan.on_device(decoders.estimate(&decoder));
        Self { sizes: RolloutSizes { pass_rows, decoder }, estimate }
    }
}

/// Estimates the rollout for the longest prompts that a recipe allows; `None` if it has no rollouts.
pub(super) fn largest_rollout(sizing: TaskSizing<'_>) -> Option<Estimate> {
    let generation = &sizing.recipe.objective.online()?.generation;
    let prompt = sizing.recipe.data.max_length.saturating_sub(generation.max_completion_length);
    let decoders = decoders(sizing);
    Some(sizing.plan.on_device(decoders.estimate(&decoders.rollout(generation, prompt))))
}

fn decoders(TaskSizing { spec, recipe, device, memory, plan }: TaskSizing<'_>) -> RunDecoders<'_> {
    // The estimates count an embedding that the plan has moved to host memory.
    let memory = memory.map(|it| ByteSize(it.0.saturating_add(plan.host_embedding.0)));
    RunDecoders::new(spec, recipe, device, memory)
}

/// Returns `limits` without any size above that of `most`.
fn within(limits: DecodeLimits, most: DecodeLimits) -> DecodeLimits {
    if limits.context_tokens != most.context_tokens {
        return limits;
    }
    DecodeLimits {
        cache_tokens: limits.cache_tokens.min(most.cache_tokens),
        batch_tokens: limits.batch_tokens.min(most.batch_tokens),
        sequences: limits.sequences.min(most.sequences),
        ..limits
    }
}
