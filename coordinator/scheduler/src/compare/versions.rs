//! Comparison of registered versions, and of jobs beside them.
//!
//! It reads only what a version keeps: its validation scores and its [`TestScores`]. So it needs no
//! job, and no right to read one. The names of columns, the order of rows and the warnings come from
//! the functions for jobs. This module has what differs by the manual: the JSON, and the default metric.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use fleetune_shared::JobId;
use fleetune_shared::conditions::Aspect;
use fleetune_shared::main_score::MainScore;
use fleetune_shared::recipe::{SweepGoal, eval_metric_name};
use fleetune_shared::registry::{Alias, ModelName, ModelView, TestScores, VersionId, VersionLine};
use serde::{Serialize, Serializer};
use serde_json::json;

use super::columns::{column_of, score_in};
use super::comparable::{NAMED_MAX, Score, Subject, score_warnings};
use super::metrics::{distinct_names, no_ranking_warning, usual_goal};
use super::order::{UnknownColumn, best_first, named, sort_by_metric};
use super::report::{Metric, MetricSource, ScoreRow};
use super::table::Order;

/// Values of `--sort` that order the rows by their references.
const BY_REFERENCE: [&str; 2] = ["name", "job"];

/// Weights in a comparison. They display as the reference that commands take.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Contestant {
    /// A registered version.
    Version(VersionId),
    /// The result of a job.
    Job(JobId),
}

/// Weights with all that was measured on them.
#[derive(Clone, Debug)]
pub struct Scored {
    /// The weights.
    pub of: Contestant,
    /// Aliases of a version.
    pub aliases: Vec<Alias>,
    /// Origin of a version, or the name of a job.
    pub from: String,
    /// Score by which the training chose the weights.
    pub main: Option<MainScore>,
    /// Direction in which that score improves; `None` for a job, whose comparison states it.
    pub goal: Option<SweepGoal>,
    /// Validation scores, with or without `eval_` in their names.
    pub validation: BTreeMap<String, f64>,
    /// Scores of evaluations, oldest first.
    pub tests: Vec<TestScores>,
}

/// Table of versions and jobs. Its JSON is what `fleetune compare` prints.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct VersionComparison {
    /// Name of the ranking metric; `None` if nothing was measured.
    pub metric: Option<String>,
    /// Direction in which it improves.
    pub goal: Option<SweepGoal>,
    /// Metrics of any row, beginning with the ranking one.
    pub metrics: Vec<Metric>,
    /// Rows, best first unless another order was requested.
    pub models: Vec<ScoredRow>,
    /// Reasons why values are missing or not comparable.
    pub warnings: Vec<String>,
}

/// One version or job of a comparison.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct ScoredRow {
    /// See [`Scored::of`].
    pub reference: Contestant,
    /// See [`Scored::aliases`].
    pub aliases: Vec<Alias>,
    /// See [`Scored::from`].
    pub from: String,
    /// Values of those of [`VersionComparison::metrics`] that were measured.
    pub scores: BTreeMap<String, f64>,
}

/// Names of the measured rows in the headings of columns, by [`column_key`].
type DataNames = BTreeMap<String, String>;

impl VersionComparison {
    /// Compares weights. `known` are metrics whose direction the recipe of a job states.
    ///
    /// # Errors
    /// If `order` names a metric that the comparison lacks.
    pub fn of(all: &[Scored], known: &[Metric], order: &Order) -> Result<Self, UnknownColumn> {
        let names = data_names(all);
        let mut models = Vec::from_iter(all.iter().map(|it| it.row(&names)));
        let mut metrics = metrics(all, &models, known);
        let ranking = match order.metric.as_deref() {
            Some(name) => Some(named(&metrics, name)?.clone()),
            None => usual_ranking(all, &models, &metrics).cloned(),
        };
        models.sort_by(|a, b| a.reference.cmp(&b.reference));
        let sort = order.sort.as_deref();
        if sort.is_none_or(|name| !BY_REFERENCE.contains(&name)) {
            if let Some(metric) = &ranking {
                models.sort_by(|a, b| best_first(a, b, metric, true));
            }
            if let Some(name) = sort {
                sort_by_metric(&mut models, named(&metrics, name)?);
            }
        }
        metrics.sort_by_key(|it| Some(it) != ranking.as_ref());
        let mut warnings = Vec::from_iter(ranking_warning(&models, ranking.as_ref()));
        warnings.extend(ranking.as_ref().and_then(no_ranking_warning));
        warnings.extend(condition_warnings(all, &names));
        warnings.extend(mark_warnings(all, &names));
        let (metric, goal) = ranking.map(|it| (it.name, it.goal)).unzip();
        Ok(Self { metric, goal, metrics, models, warnings })
    }
}

/// Returns the warnings about the trainings of a model's versions, and the reasons why their test scores are
/// not comparable.
#[must_use]
pub fn model_warnings(model: &ModelView) -> Vec<String> {
    let oldest_first = model.versions.iter().rev();
    let all = Vec::from_iter(oldest_first.map(|it| Scored::of_version(&model.name, it.clone())));
    let of_trainings = model.versions.iter().flat_map(|version| {
        version.warnings.iter().map(|warning| format!("version {}: {warning}", version.number))
    });
    of_trainings.chain(condition_warnings(&all, &data_names(&all))).collect()
}

impl Scored {
    /// Returns what a version of the model `name` keeps.
    #[must_use]
    pub fn of_version(name: &ModelName, version: VersionLine) -> Self {
        Self {
            of: Contestant::Version(VersionId { name: name.clone(), number: version.number }),
            aliases: version.aliases,
            from: version.origin.name,
            main: version.main,
            goal: version.goal,
            validation: version.validation,
            tests: version.tests,
        }
    }

    /// Iterates over the test scores, oldest first, so that a repeated evaluation replaces them.
    fn test_scores(&self) -> impl Iterator<Item = (&TestScores, &String, f64)> {
        let tests = self.tests.iter();
        tests.flat_map(|test| test.values.iter().map(move |(name, value)| (test, name, *value)))
    }

    fn row(&self, names: &DataNames) -> ScoredRow {
        let validation = self.validation.iter().map(|(name, it)| (eval_metric_name(name), *it));
        let tests = self.test_scores().map(|(test, score, value)| {
            (column_of(score, &names[&column_key(test, score)]), value)
        });
        ScoredRow {
            reference: self.of.clone(),
            aliases: self.aliases.clone(),
            from: self.from.clone(),
            scores: validation.chain(tests).collect(),
        }
    }

    /// Returns whether a metric has the main score of the training or of an evaluation.
    fn has_main(&self, metric: &Metric) -> bool {
        let is_it = |main: &MainScore| main.is(score_in(&metric.name));
        match metric.source {
            MetricSource::EvalJob => self.tests.iter().flat_map(|it| &it.main).any(is_it),
            MetricSource::HeldOut | MetricSource::Training => self.main.iter().any(is_it),
        }
    }
}

/// Returns what identifies the rows of a score.
fn rows_key(test: &TestScores, score: &str) -> String {
    json!(test.conditions(score).get(&Aspect::Rows)).to_string()
}

/// Returns the key of the rows and the option files of a score, as `JobEvaluation::column_hashes` does for a job.
fn column_key(test: &TestScores, score: &str) -> String {
    let options = test.conditions(score).remove(&Aspect::Options).and_then(|it| it.rough);
    format!("{}{}", rows_key(test, score), json!(options))
}

fn data_names(all: &[Scored]) -> DataNames {
    let scores = all.iter().flat_map(Scored::test_scores);
    let files = scores.map(|(test, score, _)| (column_key(test, score), test.rows_name.clone()));
    distinct_names(files, |key: &String| blake3::hash(key.as_bytes()).to_string())
}

/// Returns the metrics of any row: test scores before those of validations, and main ones first.
fn metrics(all: &[Scored], rows: &[ScoredRow], known: &[Metric]) -> Vec<Metric> {
    let names = BTreeSet::from_iter(rows.iter().flat_map(|row| row.scores.keys()));
    let metric = |name: &String| {
        let score = score_in(name);
        let stated = known.iter().find(|it| score_in(&it.name) == score);
        let source = if score == name { MetricSource::HeldOut } else { MetricSource::EvalJob };
        let of_version =
            |it: &Scored| it.goal.filter(|_| it.main.as_ref().is_some_and(|it| it.is(score)));
        let goal = stated.map(|it| it.goal).or_else(|| all.iter().find_map(of_version));
        let goal = goal.unwrap_or_else(|| usual_goal(score));
        Metric { name: name.clone(), goal, source }
    };
    let mut metrics = Vec::from_iter(names.into_iter().map(metric));
    metrics.sort_by_cached_key(|it| {
        (it.source != MetricSource::EvalJob, !all.iter().any(|scored| scored.has_main(it)))
    });
    metrics
}

/// Returns the main score that most rows have. Of equal ones it is the first, and so that of a test.
fn usual_ranking<'a>(
    all: &[Scored],
    rows: &[ScoredRow],
    metrics: &'a [Metric],
) -> Option<&'a Metric> {
    metrics.iter().rev().max_by_key(|metric| {
        let count = rows.iter().filter(|row| row.scores.contains_key(&metric.name)).count();
        (all.iter().any(|it| it.has_main(metric)), count)
    })
}

/// Returns a warning if the ranking metric does not tell which row is the best.
fn ranking_warning(rows: &[ScoredRow], ranking: Option<&Metric>) -> Option<String> {
    let advice = "`fleetune eval MODEL --fleet --data FILE` scores models on the same rows";
    let Some(Metric { name, source, .. }) = ranking else {
        return Some(format!("none of these models has a score; {advice}"));
    };
    let lacking = rows.iter().filter(|row| !row.scores.contains_key(name));
    let lacking = Vec::from_iter(lacking.map(|row| row.reference.clone()));
    let mut faults = Vec::new();
    if *source == MetricSource::HeldOut && rows.len() - lacking.len() > 1 {
        faults.push(format!(
            "a version does not record its validation rows, so `{name}` may not be comparable"
        ));
    }
    if !lacking.is_empty() {
        faults.push(format!("`{name}` was not measured for {}", Contestant::name(&lacking)));
    }
    (!faults.is_empty()).then(|| format!("{}; {advice}", faults.join("; ")))
}

/// Returns the warnings about the conditions of test scores.
fn condition_warnings(all: &[Scored], names: &DataNames) -> Vec<String> {
    let mut scores = Vec::new();
    for scored in all {
        for (test, name, _) in scored.test_scores() {
            let score = Score {
                of: scored.of.clone(),
                name,
                rows_name: test.rows_name.clone(),
                column: names[&column_key(test, name)].clone(),
                conditions: test.conditions(name),
            };
            scores.push((rows_key(test, name), score));
        }
    }
    score_warnings(scores)
}

/// Returns the marks of the test scores that the table has.
fn mark_warnings(all: &[Scored], names: &DataNames) -> BTreeSet<String> {
    let mut marks = BTreeMap::new();
    for scored in all {
        for (test, name, _) in scored.test_scores() {
            marks.insert((&scored.of, &names[&column_key(test, name)], name), &test.mark);
        }
    }
    let marks = marks.into_iter();
    marks
        .filter_map(|((of, column, _), mark)| {
            Some(format!("{of} on `{column}`: {}", mark.as_ref()?))
        })
        .collect()
}

impl ScoreRow for ScoredRow {
    fn score(&self, metric: &str) -> Option<f64> {
        self.scores.get(metric).copied()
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

impl fmt::Display for Contestant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Version(id) => id.fmt(f),
            Self::Job(id) => write!(f, "job:{id}"),
        }
    }
}

impl Serialize for Contestant {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn test(rows: &str, tokens: u32, value: f64) -> TestScores {
        let conditions =
            json!([["rows", {"exact": rows}], [{"setting": "max_new_tokens"}, {"exact": tokens}]]);
        serde_json::from_value(json!({
            "evaluation": 9, "rows_name": "test.csv", "rows": 5, "settings": [], "main": "exact_match",
            "values": {"exact_match": value}, "conditions": {"exact_match": conditions},
        }))
        .unwrap()
    }

    fn version(number: u64, loss: f64, tests: &[TestScores]) -> Scored {
        Scored {
            of: Contestant::Version(VersionId { name: "m".parse().unwrap(), number }),
            aliases: Vec::new(),
            from: String::new(),
            main: Some(MainScore::of_training("eval_loss")),
            goal: None,
            validation: [("loss".to_owned(), loss)].into(),
            tests: tests.into(),
        }
    }

    fn compared(all: &[Scored], metric: Option<&str>) -> (String, VersionComparison) {
        let order = Order { metric: metric.map(Into::into), sort: None };
        let found = VersionComparison::of(all, &[], &order).unwrap();
        (Vec::from_iter(found.models.iter().map(|it| it.reference.to_string())).join(" "), found)
    }

    #[test]
    fn the_newest_test_score_ranks_unless_fewer_models_have_it() {
        let first = version(1, 0.1, &[test("a", 8, 0.9), test("a", 8, 0.2)]);
        let job = Scored { of: Contestant::Job(JobId(7)), ..version(0, 0.3, &[test("a", 8, 0.5)]) };
        let (order, found) = compared(&[first.clone(), job.clone()], None);
        assert_eq!((&*order, &found.warnings[..]), ("job:7 model:m@1", &[][..]));
        assert_eq!(found.metric.unwrap(), "exact_match@test.csv");

        let tied = Scored { of: Contestant::Job(JobId(8)), ..version(0, 0.2, &job.tests) };
        assert_eq!(compared(&[job.clone(), tied], None).0, "job:8 job:7");

        let all = [first, job, version(2, 0.2, &[])];
        let (order, found) = compared(&all, None);
        assert_eq!(order, "model:m@1 model:m@2 job:7");
        assert!(found.warnings[0].contains("`eval_loss` may not be comparable"), "{found:?}");
        let (order, found) = compared(&all, Some("exact_match"));
        assert_eq!(order, "job:7 model:m@1 model:m@2");
        assert!(found.warnings[0].contains("was not measured for model:m@2;"), "{found:?}");
    }

    #[test]
    fn rows_that_sort_as_equal_stay_in_the_order_of_the_ranking() {
        let all = [
            version(1, 0.1, &[test("a", 8, 0.2)]),
            version(2, 0.1, &[test("a", 8, 0.5)]),
            version(3, 0.3, &[test("a", 8, 0.9)]),
        ];
        let numbers = |sort: &str| {
            let order = Order { metric: None, sort: Some(sort.into()) };
            let models = VersionComparison::of(&all, &[], &order).unwrap().models;
            Vec::from_iter(models.iter().map(|it| it.reference.to_string())).join(" ")
        };
        assert_eq!(numbers("eval_loss"), "model:m@2 model:m@1 model:m@3");
        assert_eq!(numbers("name"), "model:m@1 model:m@2 model:m@3");
    }

    #[test]
    fn a_metric_that_only_describes_a_run_gets_the_warning_of_jobs() {
        let validation = [("completions/mean_length".to_owned(), 9.0)].into();
        let all = [Scored { validation, ..version(1, 0.0, &[]) }];
        let (_, found) = compared(&all, Some("completions/mean_length"));
        assert!(found.warnings[0].contains("does not measure quality"), "{found:?}");
    }

    #[test]
    fn a_score_has_the_direction_that_its_training_gave_it() {
        let with_errors = |number, errors| Scored {
            main: Some(MainScore::of_training("eval_errors")),
            goal: Some(SweepGoal::Minimize),
            validation: [("errors".to_owned(), errors)].into(),
            ..version(number, 0.0, &[])
        };
        let all = [with_errors(1, 5.0), with_errors(2, 3.0)];
        assert_eq!(compared(&all, None).0, "model:m@2 model:m@1");
    }

    #[test]
    fn other_settings_get_a_warning_and_other_rows_a_column() {
        let first = || version(1, 0.1, &[test("a", 8, 0.2)]);
        let (_, found) = compared(&[first(), version(2, 0.1, &[test("a", 64, 0.5)])], None);
        let expected = "the evaluations differ in `max_new_tokens` (8 in model:m@1; 64 in model:m@2), \
                        so `exact_match@test.csv` is not comparable";
        assert_eq!(found.warnings, [expected]);
        let (_, found) = compared(&[first(), version(2, 0.1, &[test("b", 8, 0.5)])], None);
        let tagged = found.metrics.iter().filter(|it| it.name.starts_with("exact_match@test.csv#"));
        assert_eq!(tagged.count(), 2);
    }
}
