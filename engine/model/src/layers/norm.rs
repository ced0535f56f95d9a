//! RMSNorm, applied before a sub-layer, after it, or to each head.

use fleetune_compute::ops::{Backend, Output};
use fleetune_compute::tensor::Tensor;
use fleetune_shared::ModelSpec;

use crate::Result;
use crate::adapter::base::LinearSaved;
use crate::base::ModuleId;
use crate::batch::Batch;
use crate::context::ForwardContext;
use crate::layers::linear::Linear;
use crate::parameters::{Parameters, Weights};

/// `x · rstd · w`, or `x · rstd · (1 + w)` if the architecture stores weights with an offset of 1.
#[derive(Debug)]
pub(crate) struct Norm {
    pub(crate) module: ModuleId,
    unit_offset: bool,
    eps: f64,
}

impl Norm {
    pub(crate) fn new(module: ModuleId, spec: &ModelSpec) -> Self {
        Self { module, unit_offset: spec.norm_unit_offset, eps: spec.rms_norm_eps }
    }

    /// Normalises the rows of `x`. Returns `y` in the shape of `x`, and the `rstd` of each row.
    pub(crate) fn forward(
        &self,
        ops: &dyn Backend,
        weights: Weights<'_>,
        x: &Tensor,
    ) -> Result<(Tensor, Tensor)> {
        ops.rms_norm(x, &self.factor(self.weight(weights))?, self.eps)
    }

    /// Adds the gradient of the input to `dx`, and the gradient of the weight to the weight if it
    /// is trainable. Does nothing if `dy` is `None`.
    pub(crate) fn backward(
        &self,
        ops: &dyn Backend,
        parameters: &mut Parameters,
        dy: Option<&Tensor>,
        x: &Tensor,
        rstd: &Tensor,
        dx: &Tensor,
    ) -> Result<()> {
        let Some(dy) = dy else { return Ok(()) };
        let weight = parameters.get_mut(self.module).weight;
        let factor = self.factor(weight.value())?;
        let dweight = ops.rms_norm_backward(dy, x, &factor, rstd, dx, weight.trained())?;
        if let (Some(weight), Some(grad)) = (weight.trained_mut(), dweight) {
            weight.accumulate(ops, grad)?;
        }
        Ok(())
    }

    /// Applies [`Self::forward`] to each head of `x` (`[T, heads · n]`).
    pub(crate) fn forward_heads(
        &self,
        ops: &dyn Backend,
        weights: Weights<'_>,
        x: &Tensor,
    ) -> Result<(Tensor, Tensor)> {
        let (y, rstd) = self.forward(ops, weights, &heads(x, self.weight(weights))?)?;
        Ok((y.reshape(x.shape())?, rstd))
    }

    /// Returns the gradient of [`Self::forward_heads`] for its input, and adds to the gradient of
    /// the weight.
    pub(crate) fn backward_heads(
        &self,
        ops: &dyn Backend,
        parameters: &mut Parameters,
        dy: &Tensor,
        x: &Tensor,
        rstd: &Tensor,
    ) -> Result<Tensor> {
        let dx = x.zeros_like()?;
        let weight = self.weight(parameters.weights());
        let (dy, x, dx_heads) = (heads(dy, weight)?, heads(x, weight)?, heads(&dx, weight)?);
        self.backward(ops, parameters, Some(&dy), &x, rstd, &dx_heads)?;
        Ok(dx)
    }

    /// Normalises the rows of `x`, or each of their heads if they are wider than the weight.
    pub(crate) fn decode(&self, batch: &Batch<'_>, x: &Tensor) -> Result<Tensor> {
        batch.with_weight(self.module, x, |x, weight| {
            let (ops, factor) = (batch.ops.decoding(), self.factor(weight)?);
            ops.norm_rows(&heads(x, weight)?, &factor, self.eps)?.reshape(x.shape())
        })
    }

    /// Returns the weight, `[n]`.
    fn weight<'a>(&self, weights: Weights<'a>) -> &'a Tensor {
        weights.get(self.module).weight.value()
    }

    fn factor(&self, weight: &Tensor) -> Result<Tensor> {
        if self.unit_offset { Ok((weight + 1.0)?) } else { Ok(weight.clone()) }
    }
}

/// Returns a view of `x` with rows as wide as `weight`.
fn heads(x: &Tensor, weight: &Tensor) -> Result<Tensor> {
    x.reshape(((), weight.dim(0)?))
}

/// Norm of a sub-layer's output before the residual connection, if the architecture has one.
#[derive(Debug)]
pub(crate) struct OutNorm(pub(crate) Option<Norm>);

/// Input and `rstd` of [`OutNorm`], kept for the backward pass.
#[derive(Debug)]
pub(crate) struct OutNormSaved(Option<(Tensor, Tensor)>);

impl OutNorm {
    /// Applies `linear` and then the norm, if there is one, to `x`, and adds the result to a copy
    /// of `residual`.
    pub(crate) fn forward(
        &self,
        pass: &ForwardContext<'_>,
        weights: Weights<'_>,
        linear: Linear,
        x: &Tensor,
        residual: &Tensor,
    ) -> Result<(Tensor, LinearSaved, OutNormSaved)> {
        let sum = Output::Accumulate(pass.ops.copy_residual(residual)?);
        let Some(norm) = &self.0 else {
            let (y, saved) = linear.forward(pass, weights, x, sum)?;
            return Ok((y, saved, OutNormSaved(None)));
        };
        let (out, saved) = linear.forward(pass, weights, x, Output::New)?;
        let (y, rstd) = norm.forward(pass.ops, weights, &out)?;
        Ok((pass.ops.write_output(y, sum)?, saved, OutNormSaved(Some((out, rstd)))))
    }

    /// Applies `linear` and then the norm, if there is one, to `x`, and adds the result to
    /// `residual` in place.
    pub(crate) fn decode(
        &self,
        batch: &Batch<'_>,
        linear: Linear,
        x: &Tensor,
        residual: &Tensor,
    ) -> Result<()> {
        batch.linears(&[linear.0], x)?.iter().try_for_each(|y| match &self.0 {
            None => batch.ops.add(residual, y),
            Some(norm) => batch.ops.add(residual, &norm.decode(batch, y)?),
        })
    }

    /// Returns the gradient of the sub-layer's output, in the dtype of activations.
    pub(crate) fn backward(
        &self,
        ops: &dyn Backend,
        parameters: &mut Parameters,
        dy: &Tensor,
        saved: OutNormSaved,
    ) -> Result<Tensor> {
        let (Some(norm), Some((out, rstd))) = (&self.0, saved.0) else {
            return ops.as_activation(dy);
        };
        let dout = out.zeros_like()?;
        norm.backward(ops, parameters, Some(dy), &out, &rstd, &dout)?;
        Ok(dout)
    }

    pub(crate) fn trained(&self, parameters: &Parameters) -> bool {
        self.0.as_ref().is_some_and(|norm| parameters.trained(norm.module))
    }
}
