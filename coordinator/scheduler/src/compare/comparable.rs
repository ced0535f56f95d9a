//! The columns of a table whose values are not comparable, and the sentences that say why.

use std::collections::{BTreeMap, BTreeSet};

use fleetune_shared::JobId;
use fleetune_shared::conditions::{
    Aspect, Conditions, Difference, differences, differing_settings,
};
use fleetune_shared::job_evaluation::{JobEvaluation, MAX_NEW_TOKENS};
use fleetune_shared::score_rules::ScoreRules;
use fleetune_shared::tool_use::is_tool_metric;
use fleetune_shared::view::JobView;

use super::column_names::data_in;
use super::report::{Contestant, Row};

/// Name of the condition of a loss per token.
pub(crate) const TOKENIZER: &str = "tokenizer";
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
pub(crate) trait Subject: Ord + Clone {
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

/// Columns whose values differ in their conditions.
#[derive(Default)]
pub(crate) struct Unlike {
    /// Names of the columns, by the cause and by whether that is certain.
    columns: BTreeMap<(String, bool), BTreeSet<String>>,
    /// Names of those that give no order.
    unranked: BTreeSet<String>,
}

impl Unlike {
    /// Records the differences between the values in a column.
    pub(crate) fn check<S: Subject>(&mut self, name: &str, ids: &[S], values: &[&Conditions]) {
        let mut found = differences(values);
        // Another task has other keys, which need no mention.
        let is_task = |it: &Difference| it.aspect == Aspect::Setting("task".into());
        if found.iter().any(is_task) {
            found.retain(is_task);
        }
        for difference in found {
            let cause = format!("{} ({})", subject(&difference, values), sets_of(&difference, ids));
            // Other keys nearly always choose other rows.
            let is_certain = difference.is_exact || difference.aspect == Aspect::Rows;
            // Only a setting that is an object, such as a recipe, mostly differs without an effect.
            if is_certain || !matches!(difference.aspect, Aspect::Setting(_)) {
                self.unranked.insert(name.to_owned());
            }
            self.columns.entry((cause, is_certain)).or_default().insert(name.to_owned());
        }
    }

    /// Iterates over the columns that give no order.
    pub(super) fn names(&self) -> impl Iterator<Item = String> {
        self.unranked.iter().cloned()
    }

    /// Returns a warning for each cause. `noun` says what differs, such as "evaluations".
    pub(crate) fn warnings(&self, noun: &str) -> Vec<String> {
        let warning = |((cause, is_certain), names): (&(String, bool), &BTreeSet<String>)| {
            let verb = match names.len() {
                _ if !is_certain => "may not be",
                1 => "is not",
                _ => "are not",
            };
            let names = Vec::from_iter(names.iter().map(String::as_str)).join("`, `");
            format!("the {noun} differ in {cause}, so `{names}` {verb} comparable")
        };
        self.columns.iter().map(warning).collect()
    }
}

/// Returns a warning for each mark that scores have on one test set, such as `measured on trained rows`.
/// `subject` names a row of the table in a warning.
pub(super) fn mark_warnings<S: Subject>(
    rows: &[Row],
    subject: impl Fn(&Row) -> Option<S>,
) -> Vec<String> {
    let mut subjects: BTreeMap<_, BTreeSet<S>> = BTreeMap::new();
    for row in rows {
        for (column, measured) in &row.metrics {
            if let Some(mark) = &measured.mark {
                subjects.entry((data_in(column), mark)).or_default().extend(subject(row));
            }
        }
    }
    let warning = |((rows_name, mark), of): ((&str, &String), BTreeSet<S>)| {
        format!("{} on `{rows_name}`: {mark}", S::name(&Vec::from_iter(of)))
    };
    let mut groups = subjects.into_iter();
    let mut warnings = Vec::from_iter(groups.by_ref().take(NAMED_MAX).map(warning));
    let others = Vec::from_iter(BTreeSet::from_iter(groups.flat_map(|it| it.1)));
    if !others.is_empty() {
        warnings.push(format!("further test scores have such marks: {}", S::name(&others)));
    }
    warnings
}

/// Returns a warning for each condition in which the scores of one column differ.
///
/// Each evaluation comes with the job that a table shows it under. They are oldest first, and a
/// repeated one replaces the scores of an earlier one. `name_of` names the rows in a column's heading.
#[must_use]
pub fn evaluation_warnings(
    evaluations: &[(JobId, &EvaluationJob)],
    name_of: impl Fn(&JobEvaluation) -> String,
) -> Vec<String> {
    unlike_evaluations(evaluations, name_of).warnings("evaluations")
}

/// Returns the columns of those warnings.
pub(super) fn unlike_evaluations(
    evaluations: &[(JobId, &EvaluationJob)],
    name_of: impl Fn(&JobEvaluation) -> String,
) -> Unlike {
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
    unlike_scores(scores)
}

/// Does the same for single scores, each after a value that identifies its rows.
pub(super) fn unlike_scores<R: Ord, S: Subject>(scores: Vec<(R, Score<'_, S>)>) -> Unlike {
    let mut by_rows: BTreeMap<(R, &str), Vec<_>> = BTreeMap::new();
    for (rows, score) in scores {
        by_rows.entry((rows, score.name)).or_default().push(score);
    }
    let mut unlike = Unlike::default();
    for ((_, score), measured) in by_rows {
        for (rows, column) in columns(&measured) {
            let ids = Vec::from_iter(column.keys().copied().cloned());
            unlike.check(&format!("{score}@{rows}"), &ids, &Vec::from_iter(column.into_values()));
        }
    }
    unlike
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

fn subject(difference: &Difference, values: &[&Conditions]) -> String {
    match &difference.aspect {
        Aspect::Rows => match &differing_settings(difference, values)[..] {
            [] => "their rows".into(),
            keys => format!("the rows that `{}` chose", keys.join("` and `")),
        },
        Aspect::Scorer => "their scorers or Python files".into(),
        Aspect::Options => "their options".into(),
        Aspect::Rules => "their rules".into(),
        Aspect::Setting(name) if name == "turns" => "the turns of their chats".into(),
        Aspect::Setting(name) if name == "fewshot_rows" => "their few-shot examples".into(),
        Aspect::Setting(name) if name == TOKENIZER => "their tokenizers".into(),
        Aspect::Setting(name) => format!("`{name}`"),
    }
}

/// Names the jobs of each value, as in `64 in job 1; 4 in jobs 2, 3`.
fn sets_of<S: Subject>(difference: &Difference, ids: &[S]) -> String {
    let known = difference.values.iter().zip(ids).filter_map(|(value, id)| {
        let value = value.as_ref()?;
        let shown = match &difference.aspect {
            // Other texts can be private, and this one is like `64 or more`.
            Aspect::Setting(name) if name == MAX_NEW_TOKENS && value.is_string() => {
                value.as_str().map(str::to_owned)
            }
            Aspect::Rules => value.as_bool().map(|it| ScoreRules::name(it).to_owned()),
            _ => JobEvaluation::shown(value),
        };
        Some(((value.to_string(), shown), id.clone()))
    });
    name_sets(known, |(_, shown)| shown.clone()).unwrap_or_default()
}

/// Divides jobs by a value, and names the sets if there are several.
fn name_sets<T: Ord, S: Subject>(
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
