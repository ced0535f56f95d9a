//! The rule by which a GPU fills its passes by tokens.
//!
//! The estimate covers a micro-batch of rows of `max_length`. Shorter rows leave most of that unused, and
//! each pass reads all weights. So a pass takes rows of the whole step until it has that many tokens: with
//! one row of 1,024 tokens in a micro-batch, five rows of 200 tokens pass together.

use fleetune_model::Model;
use fleetune_shared::{Device, sub_batch_tokens};

use crate::checkpoint::Inputs;
use crate::setup::Setup;

/// Returns the tokens to which a pass is filled; `None` if the run with these `inputs` keeps its
/// micro-batches. It does so wherever other passes would change more than the rounding.
pub(crate) fn tokens(
    inputs: &Inputs,
    setup: &Setup,
    model: &Model,
    device: Device,
) -> Option<usize> {
    let (recipe, spec) = (&setup.sized, model.spec());
    let may_grow = inputs.fills_passes && inputs.shared_prompts.is_some_and(|record| record.grows);
    // On a smaller GPU, a resumed run had better round differently than run out of memory.
    let may_grow = may_grow && setup.holds_estimate(spec, device);
    // The CPU splits every micro-batch whose loss and optimizer allow other passes.
    let may_regroup =
        sub_batch_tokens(recipe, Device::Cpu).is_some() && !setup.has_terms_per_pass(spec);
    let fills = device == Device::Cuda && may_grow && may_regroup && recipe.vision().is_none();
    fills.then(|| setup.plan.pass_tokens(spec, recipe, device))
}
