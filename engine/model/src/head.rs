//! Final norm, head and cross-entropy, for labelled positions only.
//!
//! Positions are processed in chunks of [`fleetune_spec::logits_chunk_rows`], and the gradient of the logits overwrites
//! them. The logits, the largest tensor in training, therefore never exist completely (after Cut
//! Cross-Entropy, arXiv 2411.09009, and Liger).

use std::ops::Range;

use fleetune_compute::ops::logit_gradient::LogitGradient;
use fleetune_compute::ops::{Backend, Output, RowOp, RowValues};
use fleetune_compute::tensor::{DType, Tensor};

use super::Model;
use crate::Result;
use crate::context::ForwardContext;
use crate::labelled::Labelled;
use crate::parameters::Weights;

/// Divides logits or their gradient in place.
pub(super) fn divide(ops: &dyn Backend, logits: &Tensor, divisor: f64) -> Result<()> {
    if divisor == 1.0 {
        return Ok(());
    }
    let factors = Tensor::zeros(logits.dim(1)?, DType::F32, &logits.device())? + divisor.recip();
    ops.scale(logits, &factors?)
}

impl Model {
    /// Returns the sum of the negative log-likelihood in nats.
    pub(super) fn head_loss(&self, x: &Tensor, labelled: &Labelled, smoothing: f64) -> Result<f64> {
        let mut losses = RowValues::<1>::new(&*self.ops, labelled.rows.len())?;
        for (rows, targets) in labelled.chunks(self.ops.as_ref()) {
            let logits = self.head_logits(self.active(), &self.ops.gather(x, rows)?)?;
            losses.push(&*self.ops, 0, &logits, RowOp::CrossEntropy { targets, smoothing })?;
        }
        losses.sum()
    }

    /// Computes the logits of rows of the residual stream: `[rows, V]` from `[rows, H]`.
    pub(super) fn head_logits(&self, weights: Weights<'_>, x: &Tensor) -> Result<Tensor> {
        let pass = ForwardContext::without_rows(self.ops.as_ref(), &self.spec, &self.graph);
        let (normed, _) = self.norm.forward(pass.ops, weights, x)?;
        let (logits, _) = self.head.forward(&pass, weights, &normed, Output::F32)?;
        self.finish_logits(&logits)?;
        Ok(logits)
    }

    /// Applies the divisor and the soft cap of the architecture to the head's output, in place.
    pub(super) fn finish_logits(&self, logits: &Tensor) -> Result<()> {
        divide(&*self.ops, logits, self.logits_divisor())?;
        self.spec.final_logit_softcapping.map_or(Ok(()), |cap| self.ops.soft_cap(logits, cap))
    }

    fn logits_divisor(&self) -> f64 {
        self.spec.features.multipliers.logits_divisor.unwrap_or(1.0)
    }

    /// Returns the log-probabilities of the labelled tokens at a temperature in nats, and the results
    /// of `second` at the same positions.
    pub(super) fn head_logps(
        &self,
        weights: Weights<'_>,
        x: &Tensor,
        labelled: &Labelled,
        temperature: f64,
        second: Option<RowOp<'_>>,
    ) -> Result<[Vec<f64>; 2]> {
        let ops = self.ops.as_ref();
        let mut values = RowValues::new(ops, labelled.rows.len())?;
        for (rows, targets) in labelled.chunks(ops) {
            let logits = self.head_logits(weights, &ops.gather(x, rows)?)?;
            divide(ops, &logits, temperature)?;
            values.push(ops, 0, &logits, RowOp::LogProbs { targets })?;
            second.map_or(Ok(()), |op| values.push(ops, 1, &logits, op))?;
        }
        values.read()
    }

    /// Adds to the gradients of norm and head, and returns the gradient of `x` in f32. Logits are
    /// recomputed chunk by chunk. `grade` returns the gradient of the loss for the logits of a chunk,
    /// given their range among the labelled positions.
    pub(super) fn head_backward(
        &mut self,
        pass: &ForwardContext<'_>,
        x: &Tensor,
        labelled: &Labelled,
        mut grade: impl FnMut(LogitGradient<'_>, Range<usize>) -> Result<Tensor>,
    ) -> Result<Tensor> {
        let ops = pass.ops;
        let dx = Tensor::zeros(x.shape(), DType::F32, &x.device())?;
        let mut done = 0;
        for (rows, targets) in labelled.chunks(ops) {
            let x = ops.gather(x, rows)?;
            let (normed, rstd) = self.norm.forward(ops, self.parameters.weights(), &x)?;
            let cap = self.spec.final_logit_softcapping;
            let (logits, saved) =
                self.head.forward(pass, self.parameters.weights(), &normed, Output::F32)?;
            self.finish_logits(&logits)?;
            let capped = cap.map(|_| logits.copy()).transpose()?;
            let may_round = cap.is_none() && self.logits_divisor() == 1.0;
            let chunk = LogitGradient { logits: &logits, targets, may_round };
            let gradient = grade(chunk, done..done + rows.len())?;
            done += rows.len();
            if let (Some(cap), Some(capped)) = (cap, capped) {
                ops.soft_cap_backward(&gradient, &capped, cap)?;
            }
            divide(ops, &gradient, self.logits_divisor())?;
            let (dlogits, output) = (ops.as_activation(&gradient)?, Some(Output::F32));
            let parameters = &mut self.parameters;
            let dnormed =
                self.head.backward(pass, parameters, &dlogits, &normed, &saved, output)?;
            drop((logits, gradient, dlogits));
            if let Some(dnormed) = dnormed {
                let dx_rows = self.norm.backward(ops, parameters, &dnormed, &x, rstd.as_ref())?;
                ops.scatter_add(&dx, rows, &dx_rows)?;
            }
        }
        Ok(dx)
    }
}
