//! A linear layer as an adapter sees it.

use fleetune_compute::internal::onto_copy;
use fleetune_compute::ops::{Backend, LowRank, Output};
use fleetune_compute::tensor::Tensor;
use fleetune_spec::model_spec::Activation;

use crate::Result;
use crate::trainable::Parameter;

/// Weight (`[out, in]`) and bias (`[out]`) that an adapter modifies.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BaseLinear<'a> {
    pub(crate) weight: &'a Parameter,
    pub(crate) bias: Option<&'a Parameter>,
}

/// Destination of a layer's result.
#[derive(Debug)]
pub(crate) enum Destination<'a> {
    Output(Output),
    /// A new tensor with the sum of the result and this residual stream, which stays as it is.
    AddedTo(&'a Tensor),
}

impl From<Output> for Destination<'_> {
    fn from(output: Output) -> Self {
        Self::Output(output)
    }
}

impl Destination<'_> {
    /// Stores or adds a result `y` that exists already.
    pub(crate) fn write(self, ops: &dyn Backend, y: Tensor) -> Result<Tensor> {
        let output = match self {
            Self::Output(output) => output,
            Self::AddedTo(residual) => onto_copy(ops, residual)?,
        };
        ops.write_output(y, output)
    }
}

impl BaseLinear<'_> {
    /// Computes `x · Wᵀ + low + b`.
    pub(crate) fn forward(
        self,
        ops: &dyn Backend,
        x: &Tensor,
        low: Option<LowRank<'_>>,
        to: Destination<'_>,
    ) -> Result<Tensor> {
        let y = match to {
            Destination::Output(output) => self.weight.project(ops, x, low, output)?,
            Destination::AddedTo(residual) => {
                ops.linear_onto(x, &self.weight.weight(), low, residual)?
            }
        };
        if let Some(bias) = self.bias {
            ops.add_bias(&y, bias.value())?;
        }
        Ok(y)
    }
}

/// The input `activation(gate) · up` of a linear layer, not yet computed. `gate` and `up` are `[T, in]`, and
/// `up` may be overwritten.
#[derive(Debug)]
pub(crate) struct GatedInput {
    pub(crate) activation: Activation,
    pub(crate) gate: Tensor,
    pub(crate) up: Tensor,
}

/// Tensors of a linear layer kept for its backward pass, in addition to its input.
#[derive(Debug, Default)]
pub(crate) struct LinearSaved {
    /// `x · Aᵀ`, `[T, r]`, with LoRA.
    pub(crate) low: Option<Tensor>,
    /// Output before scaling, `[T, out]`, with DoRA or IA³.
    pub(crate) unscaled: Option<Tensor>,
}
