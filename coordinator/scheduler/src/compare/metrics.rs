//! Measured values of runs: evaluations during training, scores of later evaluations, and the
//! training loss.

use std::collections::BTreeMap;

use fleetune_shared::BlobHash;
use fleetune_shared::ending::Ending;
use fleetune_shared::recipe::known_metrics::KnownMetric;
use fleetune_shared::recipe::metric::is_scorer_metric;
use fleetune_shared::recipe::{Ranking, SweepGoal, eval_metric_name};
use fleetune_shared::view::JobView;

use super::column_names::column_of;
use super::comparable::{EvaluationJob, unlike_evaluations};
use super::files::tagged;
use super::replaced::replaced_warning;
use super::report::{Measurement, Metric, MetricSource};
use super::run::WholeRun;
use super::verdict::Test;

/// Name of the loss of the last training step.
pub(super) const TRAIN_LOSS: &str = "train_loss";

/// Names of the data files of evaluation jobs, by their contents.
type DataNames = BTreeMap<Vec<BlobHash>, String>;

/// Returns the metrics of any run, and the values of each run.
pub(super) fn measure(runs: &[WholeRun]) -> (Vec<Metric>, Vec<BTreeMap<String, Measurement>>) {
    let data_names = data_names(runs);
    let mut metrics = BTreeMap::new();
    let of_run = |run: &WholeRun| {
        let all = held_out(run).into_iter().chain(scores(run, &data_names)).chain(training(run));
        let named = |(metric, value): (Metric, Measurement)| {
            let name = metric.name.clone();
            metrics.entry((metric.source, name.clone())).or_insert(metric);
            (name, value)
        };
        all.map(named).collect::<BTreeMap<_, _>>()
    };
    let values = runs.iter().map(of_run).collect();
    (metrics.into_values().collect(), values)
}

/// Returns the direction in which a metric of a run improves.
fn goal(run: &WholeRun, name: &str) -> SweepGoal {
    let ranking = run.recipe.keys().ranking();
    // A scorer has the same direction in a later evaluation, where its name has no prefix.
    let is_its_scorer =
        is_scorer_metric(&ranking.metric) && ranking.metric == eval_metric_name(name);
    if ranking.metric == name || is_its_scorer { ranking.goal } else { usual_goal(name) }
}

/// Returns the test scores that give no order, and the warnings about those that evaluation jobs have
/// measured twice or under different conditions.
pub(super) fn of_evaluations(runs: &[WholeRun]) -> (Vec<String>, Vec<String>) {
    let evaluations = runs.iter().flat_map(|run| scoring(run).map(move |it| (run.job.id, it)));
    let (names, evaluations) = (data_names(runs), Vec::from_iter(evaluations));
    let unlike = unlike_evaluations(&evaluations, |it| names[&it.column_hashes()].clone());
    let mut warnings = Vec::from_iter(replaced_warning(evaluations.iter().copied()));
    warnings.extend(unlike.warnings("evaluations"));
    (unlike.names().collect(), warnings)
}

/// Returns the test scores among `metrics`.
pub(super) fn tests<'a>(runs: &[WholeRun], metrics: &'a [Metric]) -> Vec<Test<'a>> {
    let names = data_names(runs);
    let test = |metric: &'a Metric| {
        let (score, data) = metric.name.split_once('@')?;
        let job = &runs.iter().find_map(|run| evaluation_on(run, &names, data))?.job;
        let is_main = job.main_score.as_ref().is_some_and(|it| it.is(score));
        Some(Test { metric, size: job.summary.as_ref()?.rows, is_main })
    };
    metrics.iter().filter_map(test).collect()
}

/// Returns a warning if the ranking metric only describes a run.
pub(super) fn no_ranking_warning(ranking: &Metric) -> Option<String> {
    if KnownMetric::named(&ranking.name)?.goal.is_some() {
        return None;
    }
    let first = if ranking.goal == SweepGoal::Maximize { "highest" } else { "lowest" };
    Some(format!(
        "`{}` does not measure quality, so the order is no ranking; the {first} comes first, and \
         --metric ranks by another metric",
        ranking.name
    ))
}

/// Returns the direction in which a metric improves, unless a recipe says otherwise.
#[must_use]
pub fn usual_goal(name: &str) -> SweepGoal {
    match name {
        _ if name.ends_with("perplexity") || name.ends_with("kl") => SweepGoal::Minimize,
        _ => Ranking::by(name).goal,
    }
}

/// Returns a value with a sign that makes lower better.
pub(crate) fn cost(goal: SweepGoal, value: f64) -> f64 {
    match goal {
        SweepGoal::Minimize => value,
        SweepGoal::Maximize => -value,
    }
}

fn held_out(run: &WholeRun) -> Vec<(Metric, Measurement)> {
    let result_step = run.result_step().unwrap_or(u64::MAX);
    let chosen = run.best_step();
    let measured = |(name, curve): (String, BTreeMap<u64, f64>)| {
        let goal = goal(run, &name);
        let (&step, &value) = curve.range(..=result_step).next_back()?;
        // The first of equal values wins, so the trainer's choice comes first.
        let candidates = chosen.and_then(|it| curve.get_key_value(&it)).into_iter().chain(&curve);
        let (&best_step, &best) =
            candidates.min_by(|a, b| cost(goal, *a.1).total_cmp(&cost(goal, *b.1)))?;
        let (best, best_step) = (Some(best), Some(best_step));
        let measurement = Measurement { best, best_step, ..Measurement::once(value, Some(step)) };
        Some((Metric { name, goal, source: MetricSource::HeldOut }, measurement))
    };
    run.held_out_curves().into_iter().filter_map(measured).collect()
}

fn training(run: &WholeRun) -> Option<(Metric, Measurement)> {
    let last = run.job.summary.as_ref().map(|summary| summary.loss_last);
    let value = last.or(run.job.latest.as_ref().map(|latest| latest.loss))?;
    let (name, source) = (TRAIN_LOSS.to_owned(), MetricSource::Training);
    let measurement = Measurement::once(value, Some(run.steps()?));
    value.is_finite().then_some((Metric { name, goal: SweepGoal::Minimize, source }, measurement))
}

/// Returns the scores of the result, oldest first, so that a repeated evaluation replaces them.
fn scores(run: &WholeRun, data_names: &DataNames) -> Vec<(Metric, Measurement)> {
    let step = run.result_step().unwrap_or(0);
    let mut scores = Vec::new();
    for job in scoring(run) {
        let data = &data_names[&job.evaluation.column_hashes()];
        for (score, &value) in job.scores().filter(|(_, value)| value.is_finite()) {
            let (name, source) = (column_of(score, data), MetricSource::EvalJob);
            let measurement =
                Measurement::of_test(value, Some(step), job.job.score_mark.as_deref());
            scores.push((Metric { name, goal: goal(run, score), source }, measurement));
        }
    }
    scores
}

/// Returns the evaluation whose scores a run has for the file `data`.
pub(super) fn evaluation_on<'a>(
    run: &'a WholeRun,
    names: &DataNames,
    data: &str,
) -> Option<&'a EvaluationJob> {
    scoring(run).filter(|job| names[&job.evaluation.column_hashes()] == data).last()
}

/// Returns whether an evaluation has read the weights that an ended job has left: its result, or else its
/// last checkpoint.
#[must_use]
pub fn measures_last_weights(evaluation: &JobView, job: &JobView) -> bool {
    match job.weights(None) {
        _ if !job.phase.is_final() => false,
        Some(weights) => {
            let mut files =
                weights.files.iter().filter(|it| it.name.as_str().ends_with(".safetensors"));
            files.all(|file| evaluation.inputs.iter().any(|input| input.file.blob == file.blob))
        }
        // The files were removed. A complete job has had no other weights since its end.
        None => {
            let is_complete = job.ending() == Some(Ending::Complete);
            is_complete && job.ended_ms.is_none_or(|ended| ended <= evaluation.submitted_ms)
        }
    }
}

/// Iterates over the evaluations whose scores count for a run.
fn scoring(run: &WholeRun) -> impl Iterator<Item = &EvaluationJob> {
    let scored = run.evaluations.iter().filter(|it| it.scores().next().is_some());
    scored.filter(|it| measures_last_weights(&it.job, &run.job))
}

/// Returns the names of the rows that the evaluations of `runs` have measured.
pub(super) fn data_names(runs: &[WholeRun]) -> DataNames {
    let evaluations = runs.iter().flat_map(scoring).map(|job| &job.evaluation);
    distinct_names(
        evaluations.map(|it| (it.column_hashes(), it.rows_name())),
        |blobs: &Vec<BlobHash>| {
            let hash: String = blobs.iter().map(ToString::to_string).collect();
            // Options, such as `--limit`, are files too, and may be the same for other rows.
            if blobs.len() > 1 { blake3::hash(hash.as_bytes()).to_string() } else { hash }
        },
    )
}

/// Gives each content its first name among `files`, with its `hash` if other contents have that name too.
pub(super) fn distinct_names<C: Ord + Clone>(
    files: impl Iterator<Item = (C, String)>,
    hash: impl Fn(&C) -> String,
) -> BTreeMap<C, String> {
    let mut names: BTreeMap<C, String> = BTreeMap::new();
    for (content, name) in files {
        names.entry(content).or_insert(name);
    }
    let unique = |(content, name): (&C, &String)| {
        let is_shared = names.values().filter(|other| *other == name).count() > 1;
        (content.clone(), if is_shared { tagged(name, &hash(content)) } else { name.clone() })
    };
    names.iter().map(unique).collect()
}
