//! Log-probabilities of tokens, and training on losses computed from them.

use fleetune_compute::ops::RowOp;
use fleetune_compute::ops::int8::Products;
use fleetune_compute::tensor::Tensor;
use fleetune_data::batch::TokenBatch;

use super::Model;
use super::labelled::Labelled;
use crate::Result;
use crate::context::ForwardContext;
use crate::images::LatestRows;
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
    /// Computes [`Self::token_logps`] of a checked batch with these weights. See [`Self::hidden_after`]
    /// for `latest`.
    pub(crate) fn logps(
        &self,
        latest: &mut LatestRows,
        weights: Weights<'_>,
        products: Products,
        batch: &TokenBatch,
        collisions: bool,
    ) -> Result<TokenLogps> {
        let x = self.hidden_after(latest, weights, products, batch)?;
        let second = collisions.then_some(RowOp::LogCollisions);
        let [logps, collisions] =
            self.head_logps(weights, &x, &Labelled::of(batch), 1.0, second)?;
        Ok(TokenLogps { logps, collisions })
    }

    /// Returns the log-probabilities of the labelled tokens, with [`TokenLogps::collisions`] if
    /// `collisions` is set. Keeps no activations. `products` are those of the frozen linear layers of
    /// the blocks.
    ///
    /// # Errors
    /// As [`Model::forward_backward_losses`].
    pub fn token_logps(
        &self,
        batch: &TokenBatch,
        policy: Policy,
        products: Products,
        collisions: bool,
    ) -> Result<TokenLogps> {
        self.check(batch)?;
        let Parameters { base, adapter } = &self.parameters;
        let adapter = if policy == Policy::Learning { Some(adapter) } else { None };
        self.logps(
            &mut LatestRows::default(),
            Weights { base, adapter },
            products,
            batch,
            collisions,
        )
    }

    /// Computes the log-probabilities of the labelled tokens and passes them to `objective`, which
    /// returns its result and the gradient for each of them. Adds the resulting gradients to those
    /// of all trainable parameters.
    ///
    /// Logits are computed twice, because the gradient of a token can depend on all tokens of its
    /// sequence.
    ///
    /// # Errors
    /// As [`Model::forward_backward_losses`], and errors of `objective`.
    pub fn forward_backward_logps<T>(
        &mut self,
        batch: &TokenBatch,
        collisions: bool,
        objective: impl FnOnce(TokenLogps) -> Result<(T, Vec<f64>)>,
    ) -> Result<T> {
        let labelled = Labelled::of(batch);
        let head = |model: &mut Self, pass: &ForwardContext<'_>, x: &Tensor| {
            let second = collisions.then_some(RowOp::LogCollisions);
            let [logps, collisions] =
                model.head_logps(model.parameters.weights(), x, &labelled, 1.0, second)?;
            let (answer, dlogps) = objective(TokenLogps { logps, collisions })?;
            let dx = model.head_backward(pass, x, &labelled, |chunk, at| {
                chunk.log_probs_backward(pass.ops, &dlogps[at])
            })?;
            Ok((answer, dx))
        };
        self.forward_backward_with(batch, head)
    }

    /// Adds the gradients of a loss that is a sum over single positions, so logits are computed once.
    /// Returns the log-probability of each position's target in nats, `[tokens]`, or 0 where it has none.
    ///
    /// `trained`, `[tokens]`, marks the positions of the loss. `derivative` gets one of them and its
    /// log-probability, and returns the derivative of the loss by that log-probability.
    ///
    /// # Errors
    /// As [`Model::forward_backward_losses`].
    ///
    /// # Panics
    /// If `trained` is shorter than the batch.
    pub fn forward_backward_tokens(
        &mut self,
        batch: &TokenBatch,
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
            let dx = model.head_backward(pass, x, &in_loss, |chunk, at| {
                let logps = pass.ops.log_probs(chunk.logits, chunk.targets)?;
                let mut dlogps = Vec::with_capacity(logps.len());
                for (position, logp) in in_loss.rows[at].iter().zip(logps) {
                    all[*position as usize] = logp;
                    dlogps.push(derivative(*position as usize, logp));
                }
                chunk.log_probs_backward(pass.ops, &dlogps)
            })?;
            Ok((all, dx))
        };
        self.forward_backward_with(batch, head)
    }
}
