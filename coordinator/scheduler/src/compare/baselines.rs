//! Choice of the evaluations that give the baselines of a comparison's test scores.

use std::collections::{BTreeMap, BTreeSet};

use fleetune_shared::inputs::{JobInputs, written_recipe};
use fleetune_shared::recipe::asking::prompting_of_recipe;
use fleetune_shared::score_marks::ScoreMarks;
use fleetune_shared::score_rules::rules_beside;
use fleetune_shared::{Artifact, ArtifactFile, BlobHash, Input, InputRole, JobId};
use serde_json::{Map, Value, json};

use super::comparable::EvaluationJob;
use super::metrics::{data_names, evaluation_on};
use super::report::Comparison;
use super::run::WholeRun;
use super::study::{Baseline, TestSet};
use crate::state::{Job, Phase, State};

const MODEL: &str = "model_name_or_path";

/// A test set, with the stored files that complete its baselines.
#[derive(Clone, Debug)]
pub struct BaselineFiles {
    /// The set, with the baselines that a job of their own has measured.
    pub set: TestSet,
    /// Bases whose scores or marks are in files.
    pub bases: Vec<StoredBase>,
    /// An evaluation with its answers, which give the scores of trivial answers.
    pub answers: Option<(JobId, ArtifactFile)>,
}

/// A base, with the files of its evaluation that complete it.
#[derive(Clone, Debug)]
pub struct StoredBase {
    /// All that the job tells without them.
    pub baseline: Baseline,
    /// File with its scores, if it was measured beside an adapter.
    pub scores: Option<ArtifactFile>,
    /// File with the [`ScoreMarks`] of the evaluation, if that has any.
    pub marks: Option<ArtifactFile>,
}

/// Returns the hashes of a model's weights. Its other files can be those of a recipe's template.
fn weights(inputs: &[Input]) -> BTreeSet<BlobHash> {
    let is_weights = |name: &str| name.ends_with(".safetensors") || name.ends_with(".gguf");
    let model = JobInputs(inputs).files().filter(|it| it.role == InputRole::Model);
    model.filter(|it| is_weights(it.file.name.as_str())).map(|it| it.file.blob).collect()
}

/// Returns the jobs in which the owners of `trainings` have evaluated the base of a tested one without an adapter.
pub fn baseline_jobs(state: &State, trainings: impl Iterator<Item = JobId>) -> Vec<JobId> {
    let trainings = Vec::from_iter(trainings.filter_map(|id| state.job(id)));
    let tested = trainings.iter().filter(|it| state.lists().evaluations_of(it.id).next().is_some());
    let bases = BTreeSet::from_iter(tested.map(|it| weights(it.spec.inputs())));
    if bases.is_empty() {
        return Vec::new();
    }
    let users = BTreeSet::from_iter(trainings.iter().map(|it| &it.spec.user));
    let is_baseline = |job: &&Job| {
        job.spec.kind().makes_scores()
            && matches!(job.phase, Phase::Succeeded { .. })
            && users.contains(&job.spec.user)
            && JobInputs(job.spec.inputs()).files().all(|it| it.role != InputRole::Adapter)
            && bases.contains(&weights(job.spec.inputs()))
    };
    state.jobs().filter(is_baseline).map(|job| job.id).collect()
}

/// Returns the test sets of a comparison. `of_bases` are the [jobs that measured a base
/// alone](baseline_jobs). Of several evaluations of one base with the same settings, the newest
/// counts. Rows that only their settings tell apart name their jobs.
#[must_use]
pub fn baseline_files(
    runs: &[WholeRun],
    comparison: &Comparison,
    of_bases: &[EvaluationJob],
) -> Vec<BaselineFiles> {
    let names = data_names(runs);
    let of_set = |name: &String| {
        let measured = runs.iter().filter_map(|run| Some((run, evaluation_on(run, &names, name)?)));
        let measured = Vec::from_iter(measured);
        let mut found: Vec<(Baseline, &EvaluationJob, Option<ArtifactFile>)> = Vec::new();
        for (run, own) in &measured {
            let values = values_of_base(run, &comparison.keys);
            if let Some(file) =
                own.job.artifact.as_ref().and_then(|it| it.file(Artifact::BASE_RESULTS))
            {
                found.push((base(own, values.clone(), BTreeMap::new()), own, Some(file.clone())));
            }
            // A job of its own does not tell which of the jobs' prompts it had.
            let model = Map::from_iter(values.into_iter().filter(|(key, _)| key == MODEL));
            for other in of_bases {
                if weights(&other.job.inputs) == weights(&run.job.inputs)
                    && other.evaluation.has_rows_of(&own.evaluation)
                {
                    let scores = other.scores().map(|(name, value)| (name.clone(), *value));
                    let mut baseline = base(other, model.clone(), scores.collect());
                    baseline.marks.extend(rules_mark(other, own));
                    baseline.marks.extend(rows_mark(other, own));
                    found.push((baseline, other, None));
                }
            }
        }
        found.sort_by_key(|(it, ..)| it.evaluation);
        let mut by_row: BTreeMap<_, BTreeMap<_, StoredBase>> = BTreeMap::new();
        for (baseline, by, scores) in found {
            let row = (baseline.name.clone(), json!(baseline.values).to_string());
            let marks = by.job.artifact.as_ref().and_then(|it| it.file(ScoreMarks::FILE)).cloned();
            let mut stored = StoredBase { baseline, scores, marks };
            let alike = by_row.entry(row).or_default();
            // A job of its own stands here once for each result.
            if let Some(earlier) = alike.remove(&settings(by))
                && earlier.baseline.evaluation == stored.baseline.evaluation
            {
                stored.baseline.marks.extend(earlier.baseline.marks);
            }
            alike.insert(settings(by), stored);
        }
        let (mut baselines, mut bases) = (Vec::new(), Vec::new());
        for alike in by_row.into_values() {
            let is_ambiguous = alike.len() > 1;
            for mut stored in alike.into_values() {
                if is_ambiguous {
                    stored.baseline.name += &format!(" (job {})", stored.baseline.evaluation);
                }
                match stored {
                    StoredBase { baseline, scores: None, marks: None } => baselines.push(baseline),
                    stored => bases.push(stored),
                }
            }
        }
        let jobs = || measured.iter().map(|(_, it)| &it.job);
        let answers =
            jobs().rev().find_map(|job| Some((job.id, job.artifact.as_ref()?.answers()?.clone())));
        let evaluations = jobs().map(|job| job.id).collect();
        BaselineFiles {
            set: TestSet { name: name.clone(), evaluations, baselines },
            bases,
            answers,
        }
    };
    names.values().map(of_set).collect()
}

/// Returns the mark of a base whose job has scored by other rules than that of a `result`.
fn rules_mark(base: &EvaluationJob, result: &EvaluationJob) -> Option<String> {
    let differs = |(score, _): (&String, &f64)| {
        rules_beside(&base.evaluation.conditions(score), &result.evaluation.conditions(score))
    };
    base.scores().find_map(differs).map(Into::into)
}

/// Returns the mark of a base whose job has not left out the trained rows of a `result`.
fn rows_mark(base: &EvaluationJob, result: &EvaluationJob) -> Option<String> {
    (base.evaluation.left_out_rows() != result.evaluation.left_out_rows())
        .then(|| "not without the same trained rows".into())
}

/// Returns what identifies the way in which a job has asked its base.
fn settings(by: &EvaluationJob) -> String {
    let files = Vec::from_iter(by.evaluation.setting_files().map(|it| it.file.blob));
    json!([files, by.job.max_new_tokens, by.job.quantization]).to_string()
}

fn base(by: &EvaluationJob, values: Map<String, Value>, scores: BTreeMap<String, f64>) -> Baseline {
    let name = match by.evaluation.num_fewshot() {
        Some(count) => format!("base, {count}-shot"),
        None => format!("base, in job {}", by.job.id),
    };
    Baseline::new(name, values, by.job.id, scores)
}

/// Returns the model of a run, and those of the differing `keys` that make its prompts.
fn values_of_base(run: &WholeRun, keys: &[String]) -> Map<String, Value> {
    let written = written_recipe(run.recipe.keys(), &run.job.inputs);
    let mut values = Map::from_iter([(MODEL.to_owned(), json!(written.model_name_or_path))]);
    let prompting = json!(prompting_of_recipe(&run.recipe));
    values.extend(keys.iter().filter_map(|key| Some((key.clone(), prompting.get(key)?.clone()))));
    values
}
