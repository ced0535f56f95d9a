//! Comparison of training jobs, for `fleetune compare` and the web page.
//!
//! ```text
//!   recipes, inputs ──▶ keys ─────┐
//!   evaluations, scores ─▶ metrics ┼─▶ rows, best first ─▶ seeds ─▶ Comparison ─▶ csv
//!   held-out rows, tasks ─▶ warnings
//! ```

pub(crate) mod contest;
pub(crate) mod csv;
pub(crate) mod direction;
mod files;
mod keys;
mod metrics;
pub(crate) mod order;
mod report;
mod run;
mod seeds;
mod warnings;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use fleetune_shared::view::JobPhase;

pub use self::csv::{csv_table, to_csv};
pub use contest::{Contender, Contest, contest};
pub use metrics::usual_goal;
pub use order::UnknownColumn;
pub use report::{Comparison, Measurement, Metric, MetricSource, Row, SeedGroup, Spread};
pub use run::Run;
pub use warnings::name_jobs;

use keys::Settings;

/// Choice of the metric that ranks jobs, and of their order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Order {
    /// Ranking metric; `None` for the one by which most recipes select their best weights.
    pub metric: Option<String>,
    /// Metric, recipe key, `job`, `name`, `steps` or `gpu_hours`; `None` for the ranking metric.
    pub sort: Option<String>,
}

/// Compares runs.
///
/// # Errors
/// If `order` names a column that the comparison lacks.
pub fn compare(runs: &[Run], order: &Order) -> Result<Comparison, UnknownColumn> {
    let (keys, settings) = keys::differences(runs);
    let (mut metrics, measured) = metrics::measure(runs);
    let ranking = order::ranking(runs, &metrics, order.metric.as_deref())?;
    metrics.retain(|metric| metric.name != ranking.name);
    metrics.insert(0, ranking.clone());
    let rows = runs.iter().zip(&settings).zip(measured);
    let jobs: Vec<Row> =
        rows.map(|((run, settings), metrics)| row(run, &keys, settings, metrics)).collect();
    let mut comparison = Comparison {
        groups: seeds::groups(runs, &keys, &settings, &jobs),
        warnings: warnings::warnings(runs, &keys, &settings, &ranking),
        metric: ranking.name.clone(),
        goal: ranking.goal,
        keys,
        metrics,
        jobs,
    };
    comparison.warnings.extend(metrics::warnings(runs, &ranking));
    order::sort(&mut comparison, runs, order.sort.as_deref())?;
    Ok(comparison)
}

fn row(
    run: &Run,
    keys: &[String],
    settings: &Settings,
    metrics: BTreeMap<String, Measurement>,
) -> Row {
    let job = &run.job;
    let is_stopped = job.phase == JobPhase::Succeeded && job.stop.is_some();
    let values = settings.iter().map(|setting| setting.shown.clone());
    Row {
        id: job.id,
        name: job.name.clone(),
        user: job.user.clone(),
        phase: job.phase,
        status: if is_stopped { "stopped" } else { job.phase.as_str() }.to_owned(),
        complete: job.phase == JobPhase::Succeeded && !is_stopped,
        steps: run.steps(),
        steps_total: job.steps_total,
        result_step: run.result_step(),
        gpu_hours: job.gpu_ms as f64 / 3.6e6,
        device: job.device,
        values: keys.iter().cloned().zip(values).collect(),
        metrics,
        annotation: job.annotation.clone(),
    }
}
