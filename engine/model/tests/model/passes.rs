//! Short forms of the passes of a model.

use fleetune_data::batch::TokenBatch;
use fleetune_model::score::last_tokens;
use fleetune_model::{Model, Result};

pub(crate) trait Passes {
    /// Adds the gradients of the summed loss times `scale`, and returns the unscaled loss.
    fn forward_backward(&mut self, batch: &TokenBatch, scale: f64) -> Result<f64>;

    /// Returns the score of each example, at its last token.
    fn scores(&self, batch: &TokenBatch) -> Result<Vec<f64>>;
}

impl Passes for Model {
    fn forward_backward(&mut self, batch: &TokenBatch, scale: f64) -> Result<f64> {
        Ok(self.forward_backward_losses(batch, scale, 0.0, &mut |_| Ok(()))?.0)
    }

    fn scores(&self, batch: &TokenBatch) -> Result<Vec<f64>> {
        self.scores_at(batch, &last_tokens(batch))
    }
}
