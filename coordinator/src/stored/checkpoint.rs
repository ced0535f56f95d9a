//! Totals of a checkpoint that an agent of a release wrote. It has no report.

use fleetune_scheduler::state::Job;
use fleetune_shared::recipe::eval_metric_name;
use fleetune_shared::{BestEvaluation, RewardProgress, StepMetrics, TrainSummary};
use serde::Deserialize;

/// Part of the file `state.json`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct CheckpointState {
    /// First and last loss, and the counts of tokens.
    totals: Option<TrainSummary>,
    standing: Standing,
    /// Last step, if a stop has interrupted its evaluation. The trainer has not reported it then.
    pub(crate) unevaluated: Option<StepMetrics>,
}

#[derive(Default, Deserialize)]
struct Standing {
    best: Option<Best>,
}

#[derive(Deserialize)]
struct Best {
    step: u64,
    value: f64,
}

impl CheckpointState {
    pub(crate) const FILE: &str = "state.json";

    /// Returns the totals of a job after `step`, completed from its reported steps, oldest first.
    /// Held-out values are absent unless an evaluation followed that step.
    pub(crate) fn summary(self, job: &Job, step: u64, steps: &[StepMetrics]) -> TrainSummary {
        let steps = &steps[..steps.partition_point(|it| it.step <= step)];
        let metric =
            job.spec.common().recipe().map(|it| eval_metric_name(&it.evaluation.best.metric));
        let metric = metric.unwrap_or_default();
        let held_out = |name| steps.last().filter(|it| it.step == step)?.extra.get(name).copied();
        let totals = self.totals.unwrap_or_else(|| TrainSummary {
            loss_first: steps.first().map_or(0.0, |it| it.loss),
            loss_last: steps.last().map_or(0.0, |it| it.loss),
            supervised_tokens: steps.iter().map(|it| it.supervised_tokens).sum(),
            ..TrainSummary::default()
        });
        let best = |Best { step, value }| BestEvaluation { step, metric: metric.clone(), value };
        TrainSummary {
            steps: step,
            tokens_per_second: steps.last().map_or(0.0, |it| it.tokens_per_second),
            eval_loss_last: held_out("eval_loss"),
            eval_metric: held_out(metric.as_str()),
            best: self.standing.best.map(best),
            rewards: RewardProgress::of(steps),
            ..totals
        }
    }
}
