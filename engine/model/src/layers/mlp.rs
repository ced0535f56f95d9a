//! Second half of a decoder block: the gated MLP with its norms, and the residual connection.
//!
//! ```text
//!   x ─┬─ norm ─ gate,up ─ act(gate)·up ─ down ─ (norm) ─(+)─▶
//!      └──────────────────────────────────────────────────┘
//! ```
//!
//! The backward pass recomputes the normalised input and the activation. Results of GEMMs are kept,
//! except gate and up after [`MlpSaved::drop_gate_up`].

use fleetune_compute::ops::Output;
use fleetune_compute::tensor::Tensor;

use crate::Result;
use crate::adapter::base::LinearSaved;
use crate::batch::DecodeContext;
use crate::context::ForwardContext;
use crate::layers::linear::Linear;
use crate::layers::norm::{Norm, OutNorm, OutNormSaved};
use crate::layers::projections::Projections;
use crate::parameters::{Parameters, Weights};

#[derive(Debug)]
pub(crate) struct Mlp {
    pub(crate) norm: Norm,
    pub(crate) gate_up: Projections<2>,
    pub(crate) down: Linear,
    pub(crate) out_norm: OutNorm,
}

/// Tensors kept for the backward pass: per token the input, gate, up and `rstd` of the norms. The
/// estimator in `estimate` counts exactly these.
#[derive(Debug)]
pub(crate) struct MlpSaved {
    x: Tensor,
    rstd: Tensor,
    /// Gate, up and the tensors kept by their layers; recomputed if `None`.
    gates: Option<GateActivations>,
    down: LinearSaved,
    out_norm: OutNormSaved,
}

type GateActivations = ([Tensor; 2], Vec<LinearSaved>);

impl MlpSaved {
    /// Frees gate and up.
    pub(crate) fn drop_gate_up(&mut self) {
        self.gates = None;
    }
}

impl Mlp {
    /// Computes `[T, H]` from `[T, H]` and returns the tensors needed by the backward pass.
    pub(crate) fn forward(
        &self,
        pass: &ForwardContext<'_>,
        weights: Weights<'_>,
        x: Tensor,
    ) -> Result<(Tensor, MlpSaved)> {
        let ops = pass.ops;
        let (normed, rstd) = self.norm.forward(ops, weights, &x)?;
        let gates = self.gate_up.forward(pass, weights, &normed)?;
        drop(normed);
        let [gate, up] = &gates.0;
        let activation = ops.gated(pass.spec.hidden_act, gate, up)?;
        let (y, down, out_norm) =
            self.out_norm.forward(pass, weights, self.down, &activation, &x)?;
        drop(activation);
        Ok((y, MlpSaved { x, rstd, gates: Some(gates), down, out_norm }))
    }

    /// Adds its output to `x` (`[T, H]`) in place, for rows with different adapters.
    pub(crate) fn decode(&self, pass: &DecodeContext<'_>, x: &Tensor) -> Result<()> {
        let batch = &pass.batch;
        let [gate, up] = self.gate_up.decode(batch, &self.norm.decode(batch, x)?)?;
        let activation = batch.ops.decoding().gated_rows(pass.spec.hidden_act, &gate, &up)?;
        drop((gate, up));
        self.out_norm.decode(batch, self.down, &activation, x)
    }

    /// Computes the gradient of the input from `dy` (`[T, H]`) if `want_dx` is set, and adds to the
    /// gradients of trainable parameters. Stops at the lowest operation whose gradient is needed.
    pub(crate) fn backward(
        &self,
        pass: &ForwardContext<'_>,
        parameters: &mut Parameters,
        dy: Tensor,
        saved: MlpSaved,
        want_dx: bool,
    ) -> Result<Option<Tensor>> {
        let ops = pass.ops;
        let act = pass.spec.hidden_act;
        let want_normed = want_dx || parameters.trained(self.norm.module);
        let want_gate = want_normed || self.gate_up.trained(parameters);
        let want_down = want_gate || parameters.trained(self.down.0);
        if !want_down && !self.out_norm.trained(parameters) {
            return Ok(None);
        }

        let MlpSaved { x, rstd, gates, down, out_norm } = saved;
        let ddown = self.out_norm.backward(ops, parameters, &dy, out_norm)?;
        if !want_down {
            return Ok(None);
        }
        let ([gate, up], gate_up) = match gates {
            Some(gates) => gates,
            None => self.gate_up.forward(
                pass,
                parameters.weights(),
                &self.norm.forward(ops, parameters.weights(), &x)?.0,
            )?,
        };
        let activation = ops.gated(act, &gate, &up)?;
        let output = want_gate.then_some(Output::New);
        let dactivation =
            self.down.backward(pass, parameters, &ddown, &activation, &down, output)?;
        drop((activation, ddown));
        let Some(dactivation) = dactivation else { return Ok(None) };
        let (dgate, dup) = ops.gated_backward(act, &gate, &up, &dactivation)?;
        drop((gate, up, dactivation));
        let (normed, _) = self.norm.forward(ops, parameters.weights(), &x)?;
        let dnormed = self.gate_up.backward(
            pass,
            parameters,
            [dgate, dup],
            &normed,
            &gate_up,
            want_normed,
        )?;
        drop(normed);
        self.norm.backward(ops, parameters, dnormed.as_ref(), &x, &rstd, &dy)?;
        Ok(want_dx.then_some(dy))
    }

    /// Returns whether any parameter is trainable.
    pub(crate) fn trained(&self, parameters: &Parameters) -> bool {
        parameters.trained(self.norm.module)
            || self.gate_up.trained(parameters)
            || parameters.trained(self.down.0)
            || self.out_norm.trained(parameters)
    }
}
