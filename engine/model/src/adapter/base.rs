//! A linear layer as an adapter sees it.

use fleetune_compute::ops::backend::onto_copy;
use fleetune_compute::ops::int8::Products;
use fleetune_compute::ops::{Backend, LowRank, Output};
use fleetune_compute::tensor::Tensor;
use fleetune_spec::model_spec::Activation;

use crate::Result;
use crate::trainable::Parameter;

/// Weight of a linear layer, `[out, in]`, with the products that a pass uses for it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BaseWeight<'a> {
    pub(crate) parameter: &'a Parameter,
    pub(crate) products: Products,
}

impl BaseWeight<'_> {
    /// Computes `x · Wᵀ + low`, see [`Backend::linear`].
    pub(crate) fn project(
        self,
        ops: &dyn Backend,
        x: &Tensor,
        low: Option<LowRank<'_>>,
        to: Destination<'_>,
    ) -> Result<Tensor> {
        let (products, weight) = (self.products, self.parameter.weight());
        match to {
            Destination::Output(output) => products.linear(ops, x, &weight, low, output),
            Destination::AddedTo(residual) => products.linear_onto(ops, x, &weight, low, residual),
        }
    }

    /// Computes `dy · W + low`, see [`Backend::linear_dx`].
    pub(crate) fn project_dx(
        self,
        ops: &dyn Backend,
        dy: &Tensor,
        low: Option<LowRank<'_>>,
        output: Output,
    ) -> Result<Tensor> {
        self.products.linear_dx(ops, dy, &self.parameter.weight(), low, output)
    }

    /// Returns the gradients of gate and up, and the input itself, see [`Backend::gated_linear_dx`].
    pub(crate) fn project_dx_gated(
        self,
        ops: &dyn Backend,
        GatedInput { activation, gate, up }: GatedInput,
        dy: &Tensor,
        low: Option<LowRank<'_>>,
    ) -> Result<[Tensor; 3]> {
        self.products.gated_linear_dx(ops, activation, &gate, up, dy, &self.parameter.weight(), low)
    }
}

/// Weight (`[out, in]`) and bias (`[out]`) that an adapter modifies.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BaseLinear<'a> {
    pub(crate) weight: BaseWeight<'a>,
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
        let y = self.weight.project(ops, x, low, to)?;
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
