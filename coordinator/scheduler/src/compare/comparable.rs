//! Warnings that name the conditions in which the scores of jobs differ.

use std::collections::{BTreeMap, BTreeSet};

use fleetune_shared::conditions::{Aspect, Condition, Conditions, Difference, differences};
use fleetune_shared::job_evaluation::JobEvaluation;
use fleetune_shared::recipe::keys::SlotKind;
use fleetune_shared::recipe::metric::is_scorer_metric;
use fleetune_shared::recipe::{is_task_metric, task_metrics};
use fleetune_shared::result_files::VALIDATION_ROWS_FILE;
use fleetune_shared::score_rules::ScoreRules;
use fleetune_shared::tool_use::is_tool_metric;
use fleetune_shared::view::JobView;
use fleetune_shared::{Artifact, BlobHash, Input, InputRole, JobId};
use serde_json::{Value, json};

use super::files::contents;
use super::report::Contestant;
use crate::state::{Job, Phase};

/// Maximum number of jobs, and of sets of jobs, that a message names.
const NAMED_MAX: usize = 4;

/// Evaluation job with its settings.
#[derive(Clone, Debug)]
pub struct EvaluationJob {
    /// The job, whose summary has the scores.
    pub job: JobView,
    /// Rows, options, scorers and token limit of the job.
    pub evaluation: JobEvaluation,
}

impl From<JobView> for EvaluationJob {
    fn from(job: JobView) -> Self {
        Self { evaluation: JobEvaluation::of_view(&job), job }
    }
}

impl EvaluationJob {
    pub(super) fn scores(&self) -> impl Iterator<Item = (&String, &f64)> {
        let results = self.job.summary.iter().flat_map(|summary| &summary.results);
        results.filter(|(name, _)| !is_tool_metric(name))
    }
}

/// Subject of a row in a table: a job, or a version of a model.
pub(super) trait Subject: Ord + Clone {
    /// Names some in a message.
    fn name(all: &[Self]) -> String;
}

impl Subject for JobId {
    fn name(all: &[Self]) -> String {
        name_jobs(all)
    }
}

impl Subject for Contestant {
    fn name(all: &[Self]) -> String {
        let first = Vec::from_iter(all.iter().take(NAMED_MAX).map(ToString::to_string)).join(", ");
        match all.len().saturating_sub(NAMED_MAX) {
            0 => first,
            more => format!("{first} and {more} more"),
        }
    }
}

/// One score of one evaluation.
pub(super) struct Score<'a, S> {
    /// Row that shows it.
    pub(super) of: S,
    pub(super) name: &'a str,
    /// Name of the measured rows, and the same as the heading of its column has it.
    pub(super) rows_name: String,
    pub(super) column: String,
    pub(super) conditions: Conditions,
}

/// Conditions of the values of one score that stand side by side.
type Column<'a, S> = BTreeMap<&'a S, &'a Conditions>;

/// Returns a warning for each condition in which the scores of one column differ.
///
/// Each evaluation comes with the job that a table shows it under. They are oldest first, and a
/// repeated one replaces the scores of an earlier one. `name_of` names the rows in a column's heading.
#[must_use]
pub fn evaluation_warnings(
    evaluations: &[(JobId, &EvaluationJob)],
    name_of: impl Fn(&JobEvaluation) -> String,
) -> Vec<String> {
    let mut scores = Vec::new();
    for (id, job) in evaluations {
        let evaluation = &job.evaluation;
        for (name, _) in job.scores() {
            let (rows_name, column) = (evaluation.rows_name(), name_of(evaluation));
            let conditions = evaluation.conditions(name);
            let score = Score { of: *id, name, rows_name, column, conditions };
            scores.push((evaluation.row_hashes(), score));
        }
    }
    score_warnings(scores)
}

/// Does the same for single scores, each after a value that identifies its rows.
pub(super) fn score_warnings<R: Ord, S: Subject>(scores: Vec<(R, Score<'_, S>)>) -> Vec<String> {
    let mut by_rows: BTreeMap<(R, &str), Vec<_>> = BTreeMap::new();
    for (rows, score) in scores {
        by_rows.entry((rows, score.name)).or_default().push(score);
    }
    let mut affected: BTreeMap<(String, bool), BTreeSet<String>> = BTreeMap::new();
    for ((_, score), measured) in by_rows {
        for (rows, column) in columns(&measured) {
            let ids = Vec::from_iter(column.keys().copied().cloned());
            for difference in differences(&Vec::from_iter(column.into_values())) {
                let cause = format!("{} ({})", subject(&difference), sets_of(&difference, &ids));
                let scores = affected.entry((cause, difference.is_exact)).or_default();
                scores.insert(format!("{score}@{rows}"));
            }
        }
    }
    let warning = |((cause, is_exact), scores): ((String, bool), BTreeSet<String>)| {
        let verb = match scores.len() {
            _ if !is_exact => "may not be",
            1 => "is not",
            _ => "are not",
        };
        let scores = Vec::from_iter(scores).join("`, `");
        format!("the evaluations differ in {cause}, so `{scores}` {verb} comparable")
    };
    affected.into_iter().map(warning).collect()
}

/// Divides the evaluations of one score on the same rows into named columns. If none has all jobs,
/// a reader compares across them, so the last evaluations of the jobs make one more.
fn columns<'a, S: Subject>(measured: &'a [Score<'_, S>]) -> BTreeMap<&'a str, Column<'a, S>> {
    let mut columns: BTreeMap<&str, Column<'a, S>> = BTreeMap::new();
    for score in measured {
        columns.entry(&score.column).or_default().insert(&score.of, &score.conditions);
    }
    let last: Column<'a, S> = measured.iter().map(|it| (&it.of, &it.conditions)).collect();
    if columns.values().all(|column| column.len() < last.len()) {
        columns.insert(&measured[0].rows_name, last);
    }
    columns
}

fn subject(difference: &Difference) -> String {
    match &difference.aspect {
        Aspect::Rows => "their rows".into(),
        Aspect::Scorer => "their scorers or Python files".into(),
        Aspect::Options => "their options".into(),
        Aspect::Rules => "their rules".into(),
        Aspect::Setting(name) if name == "fewshot_rows" => "their few-shot examples".into(),
        Aspect::Setting(name) => format!("`{name}`"),
    }
}

/// Files that tell how the metrics of a training were measured.
#[derive(Clone, Copy)]
pub(crate) struct TrainingFiles<'a> {
    pub(crate) id: JobId,
    pub(crate) inputs: &'a [Input],
    result: Option<&'a Artifact>,
    checkpoint: Option<&'a Artifact>,
}

impl<'a> TrainingFiles<'a> {
    pub(crate) fn of_job(job: &'a Job) -> Self {
        let result = match &job.phase {
            Phase::Succeeded { artifact, .. } => Some(artifact),
            _ => None,
        };
        Self { id: job.id, inputs: job.spec.inputs(), result, checkpoint: job.checkpoint.as_ref() }
    }

    pub(super) fn of_view(job: &'a JobView) -> Self {
        let (result, checkpoint) = (job.artifact.as_ref(), job.checkpoint.as_ref());
        Self { id: job.id, inputs: &job.inputs, result, checkpoint }
    }

    /// Returns the result, or else the checkpoint.
    fn saved(self) -> Option<&'a Artifact> {
        self.result.or(self.checkpoint)
    }

    /// Returns the hash of the record of the validation rows. Versions before 0.6.0 wrote none.
    pub(crate) fn record_of_rows(self) -> Option<BlobHash> {
        Some(self.saved()?.file(VALIDATION_ROWS_FILE)?.blob)
    }

    /// Returns what identifies the validation rows.
    pub(crate) fn validation_rows(self) -> Option<Value> {
        let positions = self.record_of_rows()?;
        let files = contents(self.inputs, SlotKind::HeldOut)
            .or_else(|| contents(self.inputs, SlotKind::Training));
        Some(json!([files, positions]))
    }
}

/// Returns a warning if trainings differ in their validation rows.
pub(crate) fn validation_warning(rows: Vec<(JobId, Condition)>) -> Option<String> {
    let conditions =
        |(id, rows): (JobId, Condition)| (id, Conditions::from([(Aspect::Rows, rows)]));
    let (ids, all): (Vec<JobId>, Vec<Conditions>) = rows.into_iter().map(conditions).unzip();
    let sets = sets_of(&differences(&Vec::from_iter(&all)).pop()?, &ids);
    Some(format!(
        "the validation rows differ ({sets}), so their metrics are not comparable; `fleetune \
         eval JOB --fleet --data FILE` scores jobs on the same rows"
    ))
}

/// Returns a warning if a correction has changed a `metric` of some trainings, and others have it from
/// before that.
pub(crate) fn rules_warning<'a>(
    metric: &str,
    jobs: impl Iterator<Item = TrainingFiles<'a>>,
) -> Option<String> {
    let (_, score) = task_metrics().find(|(name, _)| *name == metric)?;
    let conditions = |job: TrainingFiles<'_>| {
        (job.id, Conditions::from([(Aspect::Rules, ScoreRules::of(job.saved()).condition(score))]))
    };
    let (ids, all): (Vec<JobId>, Vec<Conditions>) = jobs.map(conditions).unzip();
    let sets = sets_of(&differences(&Vec::from_iter(&all)).pop()?, &ids);
    Some(format!(
        "the rules of `{metric}` differ ({sets}) because a release corrected that score, so its \
         values are not comparable; `fleetune eval JOB --fleet --data FILE` scores jobs by the \
         same rules"
    ))
}

/// Returns the warnings about trainings whose input files make their metrics incomparable, each with
/// the kind of metric that it concerns.
pub(crate) fn input_warnings(jobs: &[(JobId, &[Input])]) -> Vec<(Affected, String)> {
    let tokenizers = jobs.iter().filter_map(|(id, inputs)| Some((tokenizer(inputs)?, *id)));
    let of_tokenizers = name_sets(tokenizers, |_| None).map(|sets| {
        let text = format!(
            "the tokenizers differ ({sets}), so losses per token are not comparable; rank by a \
             score of the answers with --metric"
        );
        (Affected::Losses, text)
    });
    let tasks =
        jobs.iter().filter_map(|(id, inputs)| Some((contents(inputs, SlotKind::Tasks)?, *id)));
    let of_tasks = name_sets(tasks, |_| None).map(|sets| {
        (
            Affected::TaskScores,
            format!("`eval_tasks` differ ({sets}), so their scores are not comparable"),
        )
    });
    of_tokenizers.into_iter().chain(of_tasks).collect()
}

/// Metrics that a difference between trainings makes incomparable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Affected {
    Losses,
    TaskScores,
}

impl Affected {
    pub(crate) fn includes(self, metric: &str) -> bool {
        match self {
            Self::Losses => metric.ends_with("loss") || metric.ends_with("perplexity"),
            Self::TaskScores => is_task_metric(metric) || is_scorer_metric(metric),
        }
    }
}

fn tokenizer(inputs: &[Input]) -> Option<BlobHash> {
    let mut model = inputs.iter().filter(|input| input.role == InputRole::Model);
    Some(model.find(|input| input.file.name.as_str() == "tokenizer.json")?.file.blob)
}

/// Names the jobs of each value, as in `64 in job 1; 4 in jobs 2, 3`.
fn sets_of<S: Subject>(difference: &Difference, ids: &[S]) -> String {
    let known = difference.values.iter().zip(ids).filter_map(|(value, id)| {
        let value = value.as_ref()?;
        let shown = match difference.aspect {
            Aspect::Rules => value.as_bool().map(|it| ScoreRules::name(it).to_owned()),
            _ => JobEvaluation::shown(value),
        };
        Some(((value.to_string(), shown), id.clone()))
    });
    name_sets(known, |(_, shown)| shown.clone()).unwrap_or_default()
}

/// Divides jobs by a value, and names the sets if there are several.
pub(super) fn name_sets<T: Ord, S: Subject>(
    jobs: impl Iterator<Item = (T, S)>,
    shown: impl Fn(&T) -> Option<String>,
) -> Option<String> {
    let mut sets: BTreeMap<T, Vec<S>> = BTreeMap::new();
    for (value, id) in jobs {
        sets.entry(value).or_default().push(id);
    }
    let mut sets = Vec::from_iter(sets.into_iter().map(|(value, ids)| (ids, shown(&value))));
    sets.sort();
    let name = |(ids, value): &(Vec<S>, Option<String>)| match value {
        Some(value) => format!("{value} in {}", S::name(ids)),
        None => S::name(ids),
    };
    let mut named: Vec<String> = sets.iter().take(NAMED_MAX).map(name).collect();
    named.extend((sets.len() > NAMED_MAX).then(|| "…".to_owned()));
    (sets.len() > 1).then(|| named.join("; "))
}

/// Names jobs in a message: `job 3`, `jobs 3, 5`, or `jobs 1, 2, 3, 4 and 7 more`.
#[must_use]
pub fn name_jobs(ids: &[JobId]) -> String {
    let first: Vec<String> = ids.iter().take(NAMED_MAX).map(ToString::to_string).collect();
    match ids.len() {
        1 => format!("job {}", ids[0]),
        0..=NAMED_MAX => format!("jobs {}", first.join(", ")),
        all => format!("jobs {} and {} more", first.join(", "), all - NAMED_MAX),
    }
}
