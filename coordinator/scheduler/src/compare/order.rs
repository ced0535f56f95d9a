//! Ranking metric of a comparison, and the order of its rows.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use fleetune_shared::recipe::metric::selects_by_tasks;
use fleetune_shared::recipe::{Ranking, eval_metric_name};
use fleetune_shared::{JobId, RungResult, SweepView};
use serde_json::Value;
use thiserror::Error;

use super::files::is_tagged;
use super::metrics::{TRAIN_LOSS, cost};
use super::report::{Comparison, Metric, MetricSource, Row, SeedGroup};
use super::run::WholeRun;
use super::verdict::count;

/// Columns by which a comparison of jobs can be sorted, besides its metrics and keys.
const JOB_COLUMNS: &[&str] = &["job", "name", "steps", "gpu_hours"];
/// The same for a comparison with versions, which keep no steps or GPU-hours.
const VERSION_COLUMNS: &[&str] = &["job", "name"];

/// Error for a name that no column of a comparison has.
#[derive(Debug, Error, PartialEq, Eq)]
#[error("{subject} have no {what} `{name:.100}`, expected one of: {}{}", known.join(", "), suffix_hint(name, known))]
pub struct UnknownColumn {
    subject: &'static str,
    what: &'static str,
    name: String,
    known: Vec<String>,
}

/// Explains the suffixes of the `known` names, if `name` is one of them without its suffix.
fn suffix_hint(name: &str, known: &[String]) -> &'static str {
    if known.iter().any(|it| is_tagged(it, name)) {
        "; the suffix after `#` marks tests of one file name with different rows or options, so name \
         one with its suffix, or evaluate all models on the present file"
    } else {
        ""
    }
}

/// Returns the metric of this name, or else the one by which most runs select their best weights.
pub(super) fn ranking(
    runs: &[WholeRun],
    metrics: &[Metric],
    name: Option<&str>,
    is_common: impl Fn(&str) -> bool,
) -> Result<Metric, UnknownColumn> {
    let usual = usual(runs);
    let Some(name) = name else { return Ok(usual) };
    // Jobs that wait have measured nothing yet.
    let mut known = metrics.to_vec();
    if known.iter().all(|metric| metric.name != usual.name) {
        known.push(usual);
    }
    named(&known, name, is_common).cloned()
}

/// Returns the metric that [`find`] finds, or else an error that lists all.
pub(super) fn named<'a>(
    metrics: &'a [Metric],
    name: &str,
    is_common: impl Fn(&str) -> bool,
) -> Result<&'a Metric, UnknownColumn> {
    find(metrics, name, is_common).ok_or_else(|| {
        let known = metrics.iter().map(|metric| metric.name.clone()).collect();
        UnknownColumn { subject: "these jobs", what: "metric", name: name.to_owned(), known }
    })
}

fn usual(runs: &[WholeRun]) -> Metric {
    let mut counts: Vec<(Ranking, usize)> = Vec::new();
    let rankings = runs.iter().map(|run| run.recipe.keys().ranking());
    for ranking in rankings.filter(|ranking| ranking.metric.starts_with("eval_")) {
        match counts.iter_mut().find(|(known, _)| *known == ranking) {
            Some((_, count)) => *count += 1,
            None => counts.push((ranking, 1)),
        }
    }
    let most = counts.into_iter().rev().max_by_key(|(_, count)| *count);
    let (Ranking { metric: name, goal }, source) = match most {
        Some((ranking, _)) => (ranking, MetricSource::HeldOut),
        None => (Ranking::by(TRAIN_LOSS), MetricSource::Training),
    };
    Metric { name, goal, source }
}

/// Finds a metric by its name, also without `eval_`, and a score of one file without that file. Of several
/// tests of one file name, the only one that all rows have needs no suffix. `is_common` says whether they all have a metric.
fn find<'a>(
    metrics: &'a [Metric],
    name: &str,
    is_common: impl Fn(&str) -> bool,
) -> Option<&'a Metric> {
    let exact = |name: &str| metrics.iter().find(|metric| metric.name == name);
    let score = || {
        let start = format!("{name}@");
        let mut scores = metrics.iter().filter(|metric| metric.name.starts_with(&start));
        scores.next().filter(|_| scores.next().is_none())
    };
    let common_test = || {
        let mut tests =
            metrics.iter().filter(|it| is_tagged(&it.name, name) && is_common(&it.name));
        tests.next().filter(|_| tests.next().is_none())
    };
    exact(name).or_else(|| exact(&eval_metric_name(name))).or_else(score).or_else(common_test)
}

/// Sorts jobs and groups best first, then the jobs by `column`: best first for a metric, else
/// ascending. Missing values come last. A comparison that is not ranked begins in the order of numbers.
pub(super) fn sort(
    comparison: &mut Comparison,
    runs: &[WholeRun],
    column: Option<&str>,
) -> Result<(), UnknownColumn> {
    let (subject, fixed) = if comparison.has_versions {
        ("these versions", VERSION_COLUMNS)
    } else {
        ("these jobs", JOB_COLUMNS)
    };
    let is_ranked = comparison.is_ranked();
    let Comparison { metric, goal, keys, metrics, jobs, groups, .. } = comparison;
    let mean = |group: &SeedGroup| Some(cost(*goal, group.metrics.get(metric.as_str())?.mean));
    if is_ranked {
        groups.sort_by(|a, b| by_number(mean(a), mean(b)));
        rank(jobs, runs, &metrics[0]);
    } else {
        groups.sort_by_key(|group| group.jobs.first().copied());
        jobs.sort_by(|a, b| a.of.cmp(&b.of));
    }
    match column {
        None => {}
        Some("job") => jobs.sort_by(|a, b| a.of.cmp(&b.of)),
        Some("name") => jobs.sort_by(|a, b| a.name.cmp(&b.name)),
        Some("steps") if fixed.contains(&"steps") => {
            jobs.sort_by_key(|row| (row.steps.is_none(), row.steps));
        }
        Some("gpu_hours") if fixed.contains(&"gpu_hours") => {
            jobs.sort_by(|a, b| by_number(a.gpu_hours, b.gpu_hours));
        }
        Some(key) if keys.iter().any(|known| known == key) => {
            jobs.sort_by(|a, b| by_value(&a.values[key], &b.values[key]));
        }
        Some(name) => {
            let names = metrics.iter().map(|metric| &metric.name).chain(keys.iter()).cloned();
            let known = fixed.iter().copied().map(String::from).chain(names).collect();
            let unknown = UnknownColumn { subject, what: "column", name: name.to_owned(), known };
            let metric = find(metrics, name, |it| count(jobs, it) == jobs.len()).ok_or(unknown)?;
            jobs.sort_by(|a, b| best_first(a, b, metric, false));
        }
    }
    Ok(())
}

/// Sorts jobs best first, by the order of a sweep's results: value, then held-out loss, then number.
///
/// The trials of one sweep, compared by its metric, get the order of that sweep. There, unranked
/// trials come last, and the loss decides only where the sweep has stored it.
pub(super) fn rank(jobs: &mut [Row], runs: &[WholeRun], metric: &Metric) {
    let is_trial = |run: &WholeRun| {
        run.job.sweep.is_some()
            && run.job.sweep == runs[0].job.sweep
            && run.recipe.keys().ranking().metric == metric.name
    };
    let is_sweep = !runs.is_empty() && runs.iter().all(is_trial);
    let loss_decides = !is_sweep || runs.iter().all(|run| selects_by_tasks(&run.recipe.evaluation));
    // Jobs do not say whether their sweep takes means. A comparison does wherever seeds differ.
    let has_means = runs.iter().any(|run| run.recipe.seed != runs[0].recipe.seed);
    let is_ranked = |run: &&WholeRun| run.job.ending().is_some_and(|it| it.is_ranked(has_means));
    let ranked: BTreeSet<JobId> = runs.iter().filter(is_ranked).map(|run| run.job.id).collect();
    let is_behind = |row: &Row| is_sweep && row.job().is_none_or(|id| !ranked.contains(&id));
    jobs.sort_by(|a, b| {
        let by_result = best_first(a, b, metric, loss_decides);
        is_behind(a).cmp(&is_behind(b)).then(by_result).then(a.of.cmp(&b.of))
    });
}

/// Orders two rows by their values of `metric`, then by held-out loss if that decides. A row without a
/// value comes last.
fn best_first(a: &Row, b: &Row, metric: &Metric, loss_decides: bool) -> Ordering {
    let result = |row: &Row| {
        let loss = row.score("eval_loss").unwrap_or(f64::INFINITY);
        let eval_loss = loss_decides.then_some(loss);
        RungResult { rung: 0, step: 0, value: row.score(&metric.name), eval_loss }
    };
    result(a).compare(&result(b), metric.goal)
}

/// Gives a comparison of a sweep's trials by its metric the order of that sweep, which knows their
/// rungs, numbers and groups of seeds. Jobs without a result there keep their order, at the end.
pub fn follow_sweep(comparison: &mut Comparison, sweep: &SweepView) {
    let is_alike = comparison.metric == sweep.metric && comparison.goal == sweep.goal;
    if !(comparison.is_ranked() && sweep.is_comparable() && is_alike) {
        return;
    }
    let ranked = sweep.ranked().into_iter().map(|index| &sweep.trials[index]);
    let counted = ranked.filter(|trial| trial.excluded.is_none() && !trial.results.is_empty());
    let places: BTreeMap<JobId, usize> = counted.filter_map(|it| it.job).zip(0..).collect();
    let place = |job: &JobId| places.get(job).copied().unwrap_or(usize::MAX);
    comparison.jobs.sort_by_key(|row| row.job().as_ref().map(place));
    if sweep.mean_over_seeds.is_some() && !places.is_empty() {
        comparison.groups.sort_by_key(|it| it.jobs.iter().map(place).min().unwrap_or(usize::MAX));
        comparison.warnings.push(group_order_note(&sweep.name, &sweep.metric));
    }
}

/// Returns the entry of a comparison's warnings that only explains the order of its jobs.
#[must_use]
pub fn group_order_note(sweep: &str, metric: &str) -> String {
    format!(
        "`{sweep}` ranks by the mean over seeds, so its jobs are in the order of their groups; \
         `--sort {metric}` orders single jobs"
    )
}

fn by_number(a: Option<f64>, b: Option<f64>) -> Ordering {
    a.unwrap_or(f64::INFINITY).total_cmp(&b.unwrap_or(f64::INFINITY))
}

/// Orders numbers first, then other values by their JSON, then `null`.
pub(super) fn by_value(a: &Value, b: &Value) -> Ordering {
    let text = |value: &Value| (value.is_null(), value.to_string());
    // The values of a trial are texts.
    let number = |value: &Value| value.as_f64().or_else(|| value.as_str()?.parse().ok());
    by_number(number(a), number(b)).then_with(|| text(a).cmp(&text(b)))
}
