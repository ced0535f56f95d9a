//! Duration of a run's steps, and its totals.

use std::time::Instant;

use fleetune_compute::memory;
use fleetune_model::Model;
use fleetune_shared::recipe::eval_metric_name;
use fleetune_shared::{BestEvaluation, PeakSource, TrainOrder, TrainSummary};

use crate::checkpoint::state::State;
use crate::setup::Setup;

/// Steps of this process.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Timing {
    /// Duration of all steps.
    seconds: f64,
    /// Tokens that they processed.
    tokens: u64,
    /// Time from the start of the run to the end of the first one.
    seconds_to_first_step: Option<f64>,
}

impl Timing {
    /// Adds a step that ends now, and returns its tokens per second.
    pub(crate) fn count_step(&mut self, tokens: usize, begun: Instant, run_begun: Instant) -> f64 {
        let seconds = begun.elapsed().as_secs_f64();
        self.seconds += seconds;
        self.tokens += tokens as u64;
        self.seconds_to_first_step.get_or_insert(run_begun.elapsed().as_secs_f64());
        tokens as f64 / seconds
    }
}

/// Returns the totals of a run, except those that only the source of its steps knows.
pub(crate) fn summary(
    order: &TrainOrder,
    setup: &Setup,
    model: &Model,
    state: &State,
    timing: Timing,
) -> TrainSummary {
    let recipe = &setup.sized;
    let (State { totals, best_metric, .. }, stats) = (state, setup.data.stats());
    let planned = setup.plan.estimate(model.spec(), recipe, order.device);
    TrainSummary {
        device: setup.ops.device_name().to_owned(),
        fleetune_version: env!("CARGO_PKG_VERSION").to_owned(),
        steps: state.step,
        loss_first: totals.loss_first,
        loss_last: totals.loss_last,
        trainable_parameters: model.trainables().map(|t| t.value.elem_count() as u64).sum(),
        tokens: totals.tokens,
        supervised_tokens: totals.supervised_tokens,
        rows: stats.rows,
        file_rows: setup.data.file_rows(recipe),
        rows_dropped: stats.dropped,
        rows_truncated: stats.truncated,
        seconds: timing.seconds,
        tokens_per_second: timing.tokens as f64 / timing.seconds.max(1e-9),
        seconds_to_first_step: timing.seconds_to_first_step.unwrap_or_default(),
        estimate: Some(setup.answering_beyond(planned).unwrap_or(planned)),
        memory_bytes_peak: memory::peak(),
        peak_source: PeakSource::Trainer,
        rewards: totals.rewards,
        eval_loss_last: best_metric.eval_loss_last,
        eval_metric: match recipe.evaluation.best.load_at_end {
            true => best_metric.best.map(|best| best.value),
            false => best_metric.metric_last,
        },
        best: best_metric.best.map(|mark| BestEvaluation {
            step: mark.step,
            metric: eval_metric_name(&recipe.evaluation.best.metric),
            value: mark.value,
        }),
        ..TrainSummary::default()
    }
}
