//! Weights in the checkpoint of a job, the result that a stop makes of them, and its scores.

use fleetune_shared::{Artifact, BlobHash, ResultScores, RewardProgress, TrainSummary, Weights};
use serde::{Deserialize, Serialize};

use crate::state::{Job, Phase};

/// Result of a stopped job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StopResult {
    /// Weights that were kept.
    pub weights: Weights,
    /// Their files, which are files of the checkpoint.
    pub artifact: Artifact,
    /// Totals of the run, with the held-out values of the kept weights.
    pub summary: TrainSummary,
    /// Hash of the work in the lineage.
    pub work_hash: BlobHash,
}

impl Job {
    /// Returns the [scores in the totals](ResultScores::of) of a training job that has succeeded.
    #[must_use]
    pub fn result_scores(&self) -> Option<ResultScores> {
        let Phase::Succeeded { summary, .. } = &self.phase else { return None };
        let loads_best = self.spec.training()?.best().load_at_end;
        Some(ResultScores::of(summary, loads_best, self.stop.as_ref().and_then(|stop| stop.keep)))
    }

    /// Returns the chosen weights of the stored checkpoint, with their report if they have one.
    #[must_use]
    pub fn checkpoint_weights(&self, choice: Weights) -> Option<Artifact> {
        self.spec.training()?.weights(self.stored_checkpoint()?, choice)
    }

    /// Returns the weights that a stop keeps: the requested ones if the checkpoint has them, else
    /// the latest. `None` if the job has made no step.
    #[must_use]
    pub fn weights_to_keep(&self) -> Option<(Weights, Artifact)> {
        let wanted = self.stop.as_ref()?.keep.unwrap_or(Weights::Best);
        // A resumed job that never ran has only the steps of another job.
        self.checkpoint.as_ref().filter(|it| it.step > 0 && self.agent().is_some())?;
        let of = |choice| Some((choice, self.checkpoint_weights(choice)?));
        of(wanted).or_else(|| of(Weights::Latest))
    }

    /// Returns the result of a stopped job; `None` without [weights](Self::weights_to_keep).
    ///
    /// `totals` is the summary at the step of the checkpoint, and `kept` that at the step of the
    /// weights. The result has the totals of the first and the held-out values of the second.
    #[must_use]
    pub fn stop_result(&self, totals: TrainSummary, kept: &TrainSummary) -> Option<StopResult> {
        let (weights, artifact) = self.weights_to_keep()?;
        let eval_reward = kept.eval_metric.and(kept.rewards).and_then(|it| it.eval_reward);
        let summary = TrainSummary {
            steps: self.checkpoint.as_ref()?.step,
            eval_loss_last: kept.eval_loss_last,
            eval_metric: kept.eval_metric,
            rewards: totals.rewards.map(|rewards| RewardProgress { eval_reward, ..rewards }),
            ..totals
        };
        let (artifact, work_hash) = (artifact.without_report(), self.work_hash());
        Some(StopResult { weights, artifact, summary, work_hash })
    }
}
