//! A linear layer as an adapter sees it.

use fleetune_compute::ops::{Backend, LowRank, Output};
use fleetune_compute::tensor::Tensor;

use crate::Result;
use crate::trainable::Parameter;

/// Weight (`[out, in]`) and bias (`[out]`) that an adapter modifies.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BaseLinear<'a> {
    pub(crate) weight: &'a Parameter,
    pub(crate) bias: Option<&'a Parameter>,
}

impl BaseLinear<'_> {
    /// Computes `x · Wᵀ + low + b`.
    pub(crate) fn forward(
        self,
        ops: &dyn Backend,
        x: &Tensor,
        low: Option<LowRank<'_>>,
        output: Output,
    ) -> Result<Tensor> {
        let y = self.weight.project(ops, x, low, output)?;
        if let Some(bias) = self.bias {
            ops.add_bias(&y, bias.value())?;
        }
        Ok(y)
    }
}

/// Tensors of a linear layer kept for its backward pass, in addition to its input.
#[derive(Debug, Default)]
pub(crate) struct LinearSaved {
    /// `x · Aᵀ`, `[T, r]`, with LoRA.
    pub(crate) low: Option<Tensor>,
    /// Output before scaling, `[T, out]`, with DoRA or IA³.
    pub(crate) unscaled: Option<Tensor>,
}
