//! Reward modelling: trains the model to score the chosen completion of each pair above the
//! rejected one.

use fleetune_data::batch::TokenBatch;
use fleetune_model::Model;
use fleetune_model::score::last_tokens;
use fleetune_shared::recipe::RewardModelling;

use super::MicroBatchResult;
use crate::Result;
use crate::objective;
use crate::objective::CompletionLoss;

/// Reward modelling objective.
pub(crate) struct RewardObjective {
    settings: RewardModelling,
}

impl RewardObjective {
    pub(super) fn new(settings: RewardModelling) -> Self {
        Self { settings }
    }

    pub(super) fn forward_backward(
        &self,
        model: &mut Model,
        batch: &TokenBatch,
        scale: f64,
    ) -> Result<MicroBatchResult> {
        let CompletionLoss { loss, metrics, .. } =
            model.forward_backward_scored_at(batch, &last_tokens(batch), |scores| {
                let grades = objective::reward(&self.settings, scores);
                let pulls = grades.gradient.iter().map(|pull| scale * pull).collect();
                Ok((grades, pulls))
            })?;
        Ok(MicroBatchResult { loss, metrics })
    }

    pub(super) fn evaluate(&self, model: &Model, batch: &TokenBatch) -> Result<MicroBatchResult> {
        let CompletionLoss { loss, metrics, .. } =
            objective::reward(&self.settings, &model.scores_at(batch, &last_tokens(batch))?);
        Ok(MicroBatchResult { loss, metrics })
    }
}
