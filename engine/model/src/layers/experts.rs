//! One linear layer of all experts, over routed rows.

use std::ops::Range;

use fleetune_compute::ops::{GroupedLinear, Routing};
use fleetune_compute::tensor::Tensor;

use crate::Result;
use crate::adapter::base::LinearSaved;
use crate::adapter::set::AdapterLayer;
use crate::base::ModuleId;
use crate::batch::Batch;
use crate::context::ForwardContext;
use crate::parameters::{ModuleMut, Parameters, Weights};
use crate::trainable::Parameter;

/// Computes `[T·k, out]` from `[T·k, in]`, and returns the tensors needed by the backward pass.
pub(crate) fn forward(
    pass: &ForwardContext<'_>,
    weights: Weights<'_>,
    id: ModuleId,
    routing: &Routing,
    x: &Tensor,
) -> Result<(Tensor, LinearSaved)> {
    let module = weights.get(id);
    let (weight, bias) = (&*module.weight.weight(), module.bias.map(Parameter::value));
    let y =
        pass.ops.experts().linear(x, GroupedLinear { weight, bias, groups: &routing.groups })?;
    let low = match module.layer {
        Some(AdapterLayer::Experts(lora)) => {
            Some(lora.forward(pass.ops, &routing.groups, x, &y)?)
        }
        _ => None,
    };
    Ok((y, LinearSaved { low, unscaled: None }))
}

/// Adds to the gradients of trainable parameters. Returns the gradient of the input if `want_dx` is set.
pub(crate) fn backward(
    pass: &ForwardContext<'_>,
    parameters: &mut Parameters,
    (id, routing): (ModuleId, &Routing),
    dy: &Tensor,
    x: &Tensor,
    saved: &LinearSaved,
    want_dx: bool,
) -> Result<Option<Tensor>> {
    let (ops, groups) = (pass.ops, &routing.groups);
    let ModuleMut { weight, bias, layer: adapter } = parameters.get_mut(id);
    if let Some(bias) = bias.and_then(Parameter::trained_mut) {
        bias.accumulate(ops, ops.experts().sum_groups(dy, groups)?)?;
    }
    if let Some(weight) = weight.trained_mut() {
        ops.experts().add_linear_dw(&weight.gradient()?, dy, x, groups)?;
    }
    let layer = GroupedLinear { weight: &weight.weight(), bias: None, groups };
    let dx = want_dx.then(|| ops.experts().linear_dx(dy, layer)).transpose()?;
    if let (Some(AdapterLayer::Experts(lora)), Some(low)) = (adapter, &saved.low) {
        lora.backward(ops, groups, [dy, x, low], dx.as_ref())?;
    }
    Ok(dx)
}

/// Computes the output of [`forward`] for rows with different adapters.
pub(crate) fn decode(
    batch: &Batch<'_>,
    id: ModuleId,
    routing: &Routing,
    x: &Tensor,
) -> Result<Tensor> {
    let module = batch.base.get(id);
    let (weight, bias) = (&*module.weight.weight(), module.bias.as_ref().map(Parameter::value));
    let experts = batch.ops.experts();
    let y = experts.decode(x, GroupedLinear { weight, bias, groups: &routing.groups })?;
    for (tokens, [a, b]) in batch.expert_pairs(id) {
        let groups = &groups_of(routing, tokens);
        let low = experts.decode(x, GroupedLinear { weight: a, bias: None, groups })?;
        batch
            .ops
            .add(&y, &experts.decode(&low, GroupedLinear { weight: b, bias: None, groups })?)?;
    }
    Ok(y)
}

/// Returns the routed rows of `tokens` at each expert. They are neighbours, because tokens ascend in a group.
fn groups_of(routing: &Routing, tokens: &Range<usize>) -> Vec<Range<usize>> {
    let within = |group: &Range<usize>| {
        let own = &routing.tokens[group.clone()];
        let row = |token: usize| group.start + own.partition_point(|it| (*it as usize) < token);
        row(tokens.start)..row(tokens.end)
    };
    routing.groups.iter().map(within).collect()
}
