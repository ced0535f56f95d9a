//! Rules for the runs whose rows may compute a common prompt once.

use fleetune_data::batch::TokenBatch;
use fleetune_estimate::run_plan::is_bounded_by_tokens;
use fleetune_model::Model;
use fleetune_shared::Device;
use fleetune_shared::shared_tokens::{COMPUTED_TOKENS, SHARED_TOKENS};

use crate::checkpoint::{Inputs, SharedPrompts};
use crate::setup::Setup;

/// Tokens to which a pass may grow beyond a micro-batch; `None` where rows share nothing.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PromptSharing {
    pub(crate) training: Option<usize>,
    pub(crate) validation: Option<usize>,
}

impl PromptSharing {
    /// Allows the sharing that changes nothing but the rounding of a run with this `record`.
    pub(crate) fn of(
        record: Option<SharedPrompts>,
        setup: &Setup,
        model: &Model,
        device: Device,
    ) -> Self {
        let (recipe, spec) = (&setup.sized, model.spec());
        let is_possible = is_bounded_by_tokens(recipe)
            && setup.shares_prefixes
            && !recipe.objective.couples_rows();
        let Some(record) = record.filter(|_| is_possible) else { return Self::default() };
        let tokens = if record.grows { setup.plan.pass_tokens(spec, recipe, device) } else { 0 };
        let needs_whole_rows = setup.has_terms_per_pass(spec);
        Self { training: (!needs_whole_rows).then_some(tokens), validation: Some(tokens) }
    }
}

/// Returns the record of a new run, or that in the `earlier` inputs of a resumed one.
pub(crate) fn record(
    earlier: Option<&Inputs>,
    setup: &Setup,
    model: &Model,
    device: Device,
) -> Option<SharedPrompts> {
    if let Some(inputs) = earlier {
        return inputs.shared_prompts;
    }
    Some(SharedPrompts { grows: setup.holds_estimate(model.spec(), device), tokens: 0 })
}

/// Returns the shared and the computed tokens of a step's passes, by their names.
pub(crate) fn metrics(passes: &[TokenBatch]) -> [(String, f64); 2] {
    let all: usize = passes.iter().map(|pass| pass.tokens()).sum();
    let computed: usize = passes.iter().map(|pass| pass.tokens_computed()).sum();
    [(SHARED_TOKENS.into(), (all - computed) as f64), (COMPUTED_TOKENS.into(), computed as f64)]
}
