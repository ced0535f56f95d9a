//! LoRA for one linear layer of all experts. Each expert has a pair of its own.

use std::ops::Range;

use fleetune_compute::ops::{Backend, GroupedLinear};
use fleetune_compute::tensor::Tensor;

use super::{LoraLayer, TensorKind, key};
use crate::Result;
use crate::trainable::{Role, Trainable};

/// Adds `s·(x·Aₑᵀ)·Bₑᵀ` to the routed rows of each expert `e`. It has no dropout, as in PEFT.
#[derive(Debug)]
pub(crate) struct ExpertLora {
    /// `[E·r, in]`.
    pub(crate) a: Trainable,
    /// `[E·out, r]`.
    pub(crate) b: Trainable,
    pub(crate) scaling: f64,
}

impl ExpertLora {
    pub(crate) fn new(module: &str, layer: LoraLayer) -> Self {
        let of = |role, half, value| Trainable::of(role, key(module, half), value);
        let LoraLayer { a, b, scaling, .. } = layer;
        Self { a: of(Role::LoraA, TensorKind::A, a), b: of(Role::LoraB, TensorKind::B, b), scaling }
    }

    /// Adds the low-rank term of `x` (`[R, in]`) to `y` (`[R, out]`). Returns `s·x·Aₑᵀ`, `[R, r]`.
    pub(crate) fn forward(
        &self,
        ops: &dyn Backend,
        groups: &[Range<usize>],
        x: &Tensor,
        y: &Tensor,
    ) -> Result<Tensor> {
        let project = |x: &Tensor, matrix: &Trainable| {
            ops.experts().linear(x, GroupedLinear { weight: &matrix.weight(), bias: None, groups })
        };
        let low = self.scaled(ops, project(x, &self.a)?)?;
        ops.add(y, &project(&low, &self.b)?)?;
        Ok(low)
    }

    /// Adds `dBₑ = dyᵀ·low` and `dAₑ = s·(dy·Bₑ)ᵀ·x` to the gradients, and `s·dy·Bₑ·Aₑ` to `dx`. `low` is the
    /// result of [`Self::forward`].
    pub(crate) fn backward(
        &mut self,
        ops: &dyn Backend,
        groups: &[Range<usize>],
        [dy, x, low]: [&Tensor; 3],
        dx: Option<&Tensor>,
    ) -> Result<()> {
        let experts = ops.experts();
        let project_dx = |dy: &Tensor, matrix: &Trainable| {
            experts.linear_dx(dy, GroupedLinear { weight: &matrix.weight(), bias: None, groups })
        };
        let dlow = self.scaled(ops, project_dx(dy, &self.b)?)?;
        experts.add_linear_dw(&self.b.gradient()?, dy, low, groups)?;
        experts.add_linear_dw(&self.a.gradient()?, &dlow, x, groups)?;
        dx.map_or(Ok(()), |dx| ops.add(dx, &project_dx(&dlow, &self.a)?))
    }

    /// Multiplies `low` by `s`, which stays f32 even if activations are bf16.
    fn scaled(&self, ops: &dyn Backend, low: Tensor) -> Result<Tensor> {
        let rank = low.dim(1)?;
        ops.scale(&low, &Tensor::from_vec(vec![self.scaling as f32; rank], rank, &low.device())?)?;
        Ok(low)
    }
}
