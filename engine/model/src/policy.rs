//! Log-probabilities and entropies at a temperature, and training on losses computed from them.

use fleetune_compute::ops::RowOp;
use fleetune_compute::tensor::Tensor;
use fleetune_data::batch::TokenBatch;

use super::Model;
use crate::Result;
use crate::context::ForwardContext;
use crate::head::divide;
use crate::labelled::Labelled;

/// Values at the labelled tokens of a batch, in nats, in the order of their positions.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PolicyTokens {
    /// `ln p(token)`.
    pub logps: Vec<f64>,
    /// Entropy of the distribution that the token was drawn from.
    pub entropies: Vec<f64>,
}

/// Gradient of a loss for [`PolicyTokens`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PolicyGradient {
    /// For each log-probability.
    pub logps: Vec<f64>,
    /// For each entropy; empty if the loss does not depend on them.
    pub entropies: Vec<f64>,
}

impl Model {
    fn head_policy(
        &self,
        x: &Tensor,
        labelled: &Labelled,
        temperature: f64,
        with_entropies: bool,
    ) -> Result<PolicyTokens> {
        let second = with_entropies.then_some(RowOp::Entropies);
        let [logps, entropies] =
            self.head_logps(self.parameters.weights(), x, labelled, temperature, second)?;
        Ok(PolicyTokens { logps, entropies })
    }

    /// Passes [`Self::policy`] to `objective`, which returns its result and their gradient.
    /// Adds the resulting gradients to those of all trainable parameters.
    ///
    /// # Errors
    /// As [`Model::forward_backward_losses`].
    pub fn forward_backward_policy<T>(
        &mut self,
        batch: &TokenBatch,
        temperature: f64,
        objective: impl FnOnce(PolicyTokens) -> (T, PolicyGradient),
    ) -> Result<T> {
        let labelled = Labelled::of(batch);
        let head = |model: &mut Self, pass: &ForwardContext<'_>, x: &Tensor| {
            let (result, gradient) =
                objective(model.head_policy(x, &labelled, temperature, true)?);
            let [dlogps, dentropies] = [gradient.logps, gradient.entropies]
                .map(|each| Vec::from_iter(each.into_iter().map(|it| it / temperature)));
            let dx = model.head_backward(pass, x, &labelled, |chunk, at| {
                let logits = chunk.logits;
                divide(pass.ops, logits, temperature)?;
                let Some(dentropies) = dentropies.get(at.clone()) else {
                    return chunk.log_probs_backward(pass.ops, &dlogps[at]);
                };
                let of_entropies = logits.copy()?;
                pass.ops.entropies_backward(&of_entropies, dentropies)?;
                pass.ops.log_probs_backward(logits, chunk.targets, &dlogps[at])?;
                pass.ops.add(logits, &of_entropies)?;
                Ok(logits.clone())
            })?;
            Ok((result, dx))
        };
        self.forward_backward_with(batch, head)
    }

    /// Returns log-probabilities and, `with_entropies`, the entropies of
    /// `softmax(logits / temperature)`. Keeps no activations.
    ///
    /// # Errors
    /// As [`Model::forward_backward_losses`].
    pub fn policy(
        &self,
        batch: &TokenBatch,
        temperature: f64,
        with_entropies: bool,
    ) -> Result<PolicyTokens> {
        self.check(batch)?;
        let x = self.hidden(self.parameters.weights(), batch)?;
        self.head_policy(&x, &Labelled::of(batch), temperature, with_entropies)
    }
}
