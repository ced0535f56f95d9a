//! The table of a comparison.

use std::collections::BTreeMap;

use fleetune_shared::ending::Ending;
use fleetune_shared::view::JobPhase;

use super::comparable::mark_warnings;
use super::keys::{self, Settings};
use super::order::{self, UnknownColumn};
use super::report::{Comparison, Contestant, Measurement, Row};
use super::run::WholeRun;
use super::{metrics, seeds, verdict};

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
pub fn compare_runs(runs: &[WholeRun], order: &Order) -> Result<Comparison, UnknownColumn> {
    let (keys, settings) = keys::differences(runs);
    let (mut metrics, measured) = metrics::measure(runs);
    let is_common = |name: &str| measured.iter().all(|it| it.contains_key(name));
    let asked = order::ranking(runs, &metrics, order.metric.as_deref(), is_common)?;
    let rows = runs.iter().zip(&settings).zip(measured);
    let jobs: Vec<Row> =
        rows.map(|((run, settings), metrics)| row(run, &keys, settings, metrics)).collect();
    let (mut unranked, mut warnings) = verdict::of_trainings(runs, &jobs, &metrics, &asked);
    let (tests, of_tests) = metrics::of_evaluations(runs);
    unranked.extend(tests);
    warnings.extend(of_tests);
    let needs_test = order.metric.is_none() && unranked.contains(&asked.name);
    let tests = if needs_test { metrics::tests(runs, &metrics) } else { Vec::new() };
    let ranking = verdict::largest_common_test(tests, &jobs, &unranked).cloned().unwrap_or(asked);
    metrics.retain(|metric| metric.name != ranking.name);
    metrics.insert(0, ranking.clone());
    let mut comparison = Comparison {
        groups: seeds::groups(runs, &keys, &settings, &jobs),
        warnings,
        metric: ranking.name.clone(),
        goal: ranking.goal,
        keys,
        metrics,
        jobs,
        unranked,
        has_versions: false,
    };
    order::sort(&mut comparison, runs, order.sort.as_deref())?;
    let of_order = [verdict::order_warning(&comparison), metrics::no_ranking_warning(&ranking)];
    comparison.warnings.extend(of_order.into_iter().flatten());
    comparison.warnings.extend(mark_warnings(&comparison.jobs, Row::job));
    Ok(comparison)
}

fn row(
    run: &WholeRun,
    keys: &[String],
    settings: &Settings,
    metrics: BTreeMap<String, Measurement>,
) -> Row {
    let job = &run.job;
    // The documented values of `status` have neither `stopping` nor `aborted`.
    let is_stopped = job.phase == JobPhase::Succeeded && job.was_stopped();
    let values = settings.iter().map(|setting| setting.shown.clone());
    Row {
        of: Contestant::Job(job.id),
        name: job.name.clone(),
        aliases: Vec::new(),
        user: job.user.clone(),
        phase: Some(job.phase),
        status: if is_stopped { "stopped" } else { job.phase.as_str() }.to_owned(),
        complete: job.ending() == Some(Ending::Complete),
        steps: run.steps(),
        steps_total: job.steps_total,
        result_step: run.result_step(),
        gpu_hours: Some(job.gpu_ms as f64 / 3.6e6),
        device: job.device,
        values: keys.iter().cloned().zip(values).collect(),
        metrics,
        annotation: job.annotation.clone(),
    }
}
