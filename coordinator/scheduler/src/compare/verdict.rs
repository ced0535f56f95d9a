//! The metric that ranks a comparison: the usual one if its values are comparable, or else the largest
//! common test, or none.

use std::collections::BTreeSet;

use fleetune_shared::conditions::Conditions;
use fleetune_shared::recipe::is_task_metric;
use fleetune_shared::recipe::metric::is_scorer_metric;
use fleetune_shared::{JobId, Recipe};

use super::comparable::{Subject, Unlike};
use super::report::{Comparison, Contestant, Metric, MetricSource, Row};
use super::run::WholeRun;
use super::trainings::Training;

/// Remedy for values that are not comparable.
pub(super) const ADVICE: &str =
    "`fleetune eval MODEL --fleet --data FILE` scores each on the same test";

/// Test score that may rank a comparison.
pub(super) struct Test<'a> {
    pub(super) metric: &'a Metric,
    /// Number of its rows.
    pub(super) size: u64,
    /// Whether it is the main score of an evaluation.
    pub(super) is_main: bool,
}

/// Returns the number of rows with a value of a metric.
pub(super) fn count(rows: &[Row], metric: &str) -> usize {
    rows.iter().filter(|row| row.metrics.contains_key(metric)).count()
}

/// Returns the comparable test that most rows have, and of those the largest. A test of one row
/// among several ranks nothing.
pub(super) fn largest_common_test<'a>(
    tests: Vec<Test<'a>>,
    rows: &[Row],
    unranked: &BTreeSet<String>,
) -> Option<&'a Metric> {
    let is_common = |test: &Test<'_>| {
        !unranked.contains(&test.metric.name) && count(rows, &test.metric.name) >= rows.len().min(2)
    };
    let common = tests.into_iter().rev().filter(is_common);
    Some(common.max_by_key(|it| (count(rows, &it.metric.name), it.size, it.is_main))?.metric)
}

/// Returns the metrics of trainings that give no order, with the reasons. Of those that only describe
/// a run, only `ranking` is checked. `rows` are in the order of `runs`.
pub(super) fn of_trainings(
    runs: &[WholeRun],
    rows: &[Row],
    metrics: &[Metric],
    ranking: &Metric,
) -> (BTreeSet<String>, Vec<String>) {
    let recipes = Vec::from_iter(runs.iter().map(|it| it.recipe.clone().as_run_on(&it.job.model)));
    let (mut unlike, mut names, mut warnings) = (Unlike::default(), BTreeSet::new(), Vec::new());
    for Metric { name, source, .. } in metrics {
        let is_checked = *name == ranking.name
            || (*source == MetricSource::HeldOut
                && (is_task_metric(name) || is_scorer_metric(name)));
        if !is_checked || *source == MetricSource::EvalJob {
            continue;
        }
        if count(rows, name) < 2 {
            if *name == ranking.name
                && rows.iter().any(|it| it.complete && it.score(name).is_none())
            {
                warnings.push(format!("only one job has measured `{name}`"));
                names.insert(name.clone());
            }
            continue;
        }
        let measured = runs.iter().zip(&recipes).zip(rows);
        let measured = measured.filter(|(_, row)| row.metrics.contains_key(name));
        let measured: Vec<(&WholeRun, &Recipe)> = measured.map(|(run, _)| run).collect();
        let is_scripted = measured.iter().any(|(_, recipe)| recipe.kind().is_scripted());
        if is_scripted || *source == MetricSource::Training {
            let why = match is_scripted {
                true => "the script of a loop chooses its rows and its loss",
                false => "each job has its own last batch",
            };
            warnings.push(format!("{why}, so `{name}` is not comparable"));
            names.insert(name.clone());
            continue;
        }
        let (ids, all): (Vec<JobId>, Vec<Conditions>) = measured
            .into_iter()
            .map(|(run, recipe)| (run.job.id, Training::of_view(&run.job, recipe).conditions(name)))
            .unzip();
        unlike.check(name, &ids, &Vec::from_iter(&all));
    }
    names.extend(unlike.names());
    warnings.extend(unlike.warnings("jobs"));
    (names, warnings)
}

/// Returns a warning if a comparison has no order, or if the test that ranks it leaves out some rows.
pub(super) fn order_warning(comparison: &Comparison) -> Option<String> {
    let Metric { name, source, .. } = comparison.metrics.first()?;
    if !comparison.is_ranked() {
        return Some(format!("`{name}` gives no ranking, so the order is by number; {ADVICE}"));
    }
    let has_ended = |row: &&Row| row.complete || comparison.has_versions;
    let lacking = comparison.jobs.iter().filter(has_ended);
    let lacking = lacking.filter(|row| !row.metrics.contains_key(name));
    let lacking = Vec::from_iter(lacking.map(|row| row.of.clone()));
    (*source == MetricSource::EvalJob && !lacking.is_empty())
        .then(|| format!("`{name}` was not measured for {}; {ADVICE}", Contestant::name(&lacking)))
}
