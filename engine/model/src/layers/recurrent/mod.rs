//! Recurrences, whose state starts anew with each example.

mod shared_prefix;

use std::ops::Range;

use fleetune_compute::ops::Recurrent;
use fleetune_compute::tensor::Tensor;
use fleetune_spec::Recurrence;

use crate::Result;
use crate::base::ModuleId;
use crate::batch::DecodeContext;
use crate::context::ForwardContext;
use crate::parameters::{ModuleMut, Parameters, Weights};

/// Returns the weights and biases of `modules`.
fn tensors(weights: Weights<'_>, modules: &[ModuleId]) -> Vec<Tensor> {
    let modules = modules.iter().map(|id| weights.get(*id));
    let all = modules.flat_map(|module| std::iter::once(module.weight).chain(module.bias));
    all.map(|parameter| parameter.value().clone()).collect()
}

/// Returns the rows of each example, unless some share a prefix.
pub(crate) fn sequences(pass: &ForwardContext<'_>) -> Option<Vec<Range<usize>>> {
    pass.spans.iter().map(|span| span.prefix.is_empty().then(|| span.q.clone())).collect()
}

/// Computes the output of `kind` with the tensors of `modules` as its parameters.
pub(crate) fn forward(
    pass: &ForwardContext<'_>,
    weights: Weights<'_>,
    kind: Recurrence,
    modules: &[ModuleId],
    inputs: &[Tensor],
) -> Result<Tensor> {
    let op = Recurrent { kind, inputs, parameters: &tensors(weights, modules) };
    match sequences(pass) {
        Some(sequences) => pass.ops.recurrent().forward(op, &sequences),
        None => shared_prefix::forward(pass.ops, op, &pass.spans),
    }
}

/// Returns the gradients of the inputs, and adds to those of trainable parameters.
pub(crate) fn backward(
    pass: &ForwardContext<'_>,
    parameters: &mut Parameters,
    kind: Recurrence,
    modules: &[ModuleId],
    inputs: &[Tensor],
    dy: &Tensor,
) -> Result<Vec<Tensor>> {
    let op = Recurrent { kind, inputs, parameters: &tensors(parameters.weights(), modules) };
    let (dy, trained) =
        (pass.ops.as_activation(dy)?, modules.iter().any(|id| parameters.trained(*id)));
    let gradients = match sequences(pass) {
        Some(sequences) => pass.ops.recurrent().backward(op, &sequences, &dy, trained)?,
        None => shared_prefix::backward(pass.ops, op, &pass.spans, &dy, trained)?,
    };
    let mut of_parameters = gradients.parameters.into_iter();
    for id in modules {
        let ModuleMut { weight, bias, .. } = parameters.get_mut(*id);
        for (parameter, gradient) in std::iter::once(weight).chain(bias).zip(&mut of_parameters) {
            parameter.trained_mut().map(|it| it.accumulate(pass.ops, gradient)).transpose()?;
        }
    }
    Ok(gradients.inputs)
}

/// Computes the output for sequences that continue from their entries of the cached state `state`.
pub(crate) fn decode(
    pass: &DecodeContext<'_>,
    state: usize,
    kind: Recurrence,
    modules: &[ModuleId],
    inputs: &[Tensor],
) -> Result<Tensor> {
    let op = Recurrent { kind, inputs, parameters: &tensors(pass.batch.frozen(), modules) };
    pass.batch.ops.recurrent().decode(op, &pass.slots, &pass.states[state])
}
