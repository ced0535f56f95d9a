//! Log-probabilities of tokens, and training on losses computed from them.

use fleetune_compute::ops::RowOp;
use fleetune_compute::tensor::Tensor;
use fleetune_data::MicroBatch;

use super::Model;
use super::labelled::Labelled;
use crate::Result;
use crate::context::ForwardContext;
use crate::parameters::{Parameters, Weights};

/// Model that computes log-probabilities.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Policy {
    /// The model with its adapter.
    Learning,
    /// The base without the adapter.
    Base,
}

/// Log-probabilities of the labelled tokens of a batch, in nats, in the order of their positions.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TokenLogps {
    /// `ln p(token)`.
    pub logps: Vec<f64>,
    /// `ln Σ_v p(v)²` at the same positions, if requested; otherwise empty.
    pub collisions: Vec<f64>,
}

impl Model {
    /// Returns the log-probabilities of the labelled tokens, with [`TokenLogps::collisions`] if
    /// `collisions` is set. Keeps no activations.
    ///
    /// # Errors
    /// As [`Model::forward_backward`].
    pub fn token_logps(
        &self,
        batch: &MicroBatch,
        policy: Policy,
        collisions: bool,
    ) -> Result<TokenLogps> {
        self.check(batch)?;
        let Parameters { base, adapter } = &self.parameters;
        let adapter = Some(adapter).filter(|_| policy == Policy::Learning);
        self.logps(Weights { base, adapter }, batch, collisions)
    }

    /// Computes [`Self::token_logps`] of a checked batch with these weights.
    pub(crate) fn logps(
        &self,
        weights: Weights<'_>,
        batch: &MicroBatch,
        collisions: bool,
    ) -> Result<TokenLogps> {
        let x = self.hidden(weights, batch)?;
        let second = collisions.then_some(RowOp::LogCollisions);
        let [logps, collisions] =
            self.head_logps(weights, &x, &Labelled::of(batch), 1.0, second)?;
        Ok(TokenLogps { logps, collisions })
    }

    /// Computes the log-probabilities of the labelled tokens and passes them to `objective`, which
    /// returns its result and the gradient for each of them. Adds the resulting gradients to those
    /// of all trainable parameters.
    ///
    /// Logits are computed twice, because the gradient of a token can depend on all tokens of its
    /// sequence.
    ///
    /// # Errors
    /// As [`Model::forward_backward`], and errors of `objective`.
    pub fn forward_backward_logps<T>(
        &mut self,
        batch: &MicroBatch,
        collisions: bool,
        objective: impl FnOnce(TokenLogps) -> Result<(T, Vec<f64>)>,
    ) -> Result<T> {
        let labelled = Labelled::of(batch);
        let head = |model: &mut Self, pass: &ForwardContext<'_>, x: &Tensor| {
            let second = collisions.then_some(RowOp::LogCollisions);
            let [logps, collisions] =
                model.head_logps(model.parameters.weights(), x, &labelled, 1.0, second)?;
            let (answer, dlogps) = objective(TokenLogps { logps, collisions })?;
            let dx = model.head_backward(pass, x, &labelled, |logits, targets, at| {
                pass.ops.log_probs_backward(logits, targets, &dlogps[at])
            })?;
            Ok((answer, dx))
        };
        self.forward_backward_with(batch, head, &mut |_| Ok(()))
    }

    /// Adds the gradients of a loss that is a sum over single positions, so logits are computed once.
    /// Returns the log-probability of each position's target in nats, `[tokens]`, or 0 where it has none.
    ///
    /// `trained`, `[tokens]`, marks the positions of the loss. `derivative` gets one of them and its
    /// log-probability, and returns the derivative of the loss by that log-probability.
    ///
    /// # Errors
    /// As [`Model::forward_backward`].
    ///
    /// # Panics
    /// If `trained` is shorter than the batch.
    pub fn forward_backward_tokens(
        &mut self,
        batch: &MicroBatch,
        trained: &[bool],
        derivative: impl Fn(usize, f64) -> f64,
    ) -> Result<Vec<f64>> {
        let in_loss = Labelled::selected(batch, |position| trained[position]);
        let others = Labelled::selected(batch, |position| !trained[position]);
        let head = |model: &mut Self, pass: &ForwardContext<'_>, x: &Tensor| {
            let mut all = vec![0.0; trained.len()];
            let [logps, _] = model.head_logps(model.parameters.weights(), x, &others, 1.0, None)?;
            for (position, logp) in others.rows.iter().zip(logps) {
                all[*position as usize] = logp;
            }
            let dx = model.head_backward(pass, x, &in_loss, |logits, targets, chunk| {
                let logps = pass.ops.log_probs(logits, targets)?;
                let mut dlogps = Vec::with_capacity(logps.len());
                for (position, logp) in in_loss.rows[chunk].iter().zip(logps) {
                    all[*position as usize] = logp;
                    dlogps.push(derivative(*position as usize, logp));
                }
                pass.ops.log_probs_backward(logits, targets, &dlogps)
            })?;
            Ok((all, dx))
        };
        self.forward_backward_with(batch, head, &mut |_| Ok(()))
    }
}
