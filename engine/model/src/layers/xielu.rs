//! xIELU, an activation function with two trainable numbers.

use fleetune_compute::ops::{Backend, Xielu, XieluPart};
use fleetune_compute::tensor::Tensor;
use fleetune_spec::model_spec::graph::op::XieluOp;

use crate::Result;
use crate::layers::scale::stored_number;
use crate::parameters::{Parameters, Weights};

fn function(weights: Weights<'_>, op: XieluOp) -> Result<Xielu<'_>> {
    Ok(Xielu {
        alphas: op.alphas.map(|id| weights.get(id).weight.value()),
        beta: stored_number(weights.base, op.beta)? as f32,
        eps: stored_number(weights.base, op.eps)? as f32,
    })
}

/// Applies the function to each element of `x`.
pub(crate) fn forward(
    ops: &dyn Backend,
    weights: Weights<'_>,
    op: XieluOp,
    x: &Tensor,
) -> Result<Tensor> {
    ops.gates().xielu(function(weights, op)?, XieluPart::Value, x, None)
}

/// Returns the gradient of `x`, and adds to the gradients of trainable parameters.
pub(crate) fn backward(
    ops: &dyn Backend,
    parameters: &mut Parameters,
    op: XieluOp,
    x: &Tensor,
    dy: &Tensor,
) -> Result<Tensor> {
    let terms = |parameters: &Parameters, part| {
        ops.gates().xielu(function(parameters.weights(), op)?, part, x, Some(dy))
    };
    for (id, part) in op.alphas.into_iter().zip([XieluPart::ByAlphaP, XieluPart::ByAlphaN]) {
        if !parameters.trained(id) {
            continue;
        }
        let of_columns = ops.sum_rows(&terms(parameters, part)?)?;
        if let Some(alpha) = parameters.get_mut(id).weight.trained_mut() {
            alpha.accumulate(ops, ops.sum_rows(&of_columns.reshape(((), 1))?)?)?;
        }
    }
    terms(parameters, XieluPart::ByInput)
}
