//! Metrics of rows by the scores that a registered version keeps: its validation scores and its
//! [`TestScores`]. They need no job, and no right to read one. Jobs beside versions are measured alike,
//! so that equal tests share a column.

use std::collections::{BTreeMap, BTreeSet};

use fleetune_shared::JobId;
use fleetune_shared::conditions::Aspect;
use fleetune_shared::main_score::MainScore;
use fleetune_shared::recipe::{SweepGoal, eval_metric_name};
use fleetune_shared::registry::{ModelName, ModelView, TestScores, VersionId, VersionLine};
use serde_json::json;

use super::column_names::{column_of, score_in};
use super::comparable::{Score, Unlike, mark_warnings, unlike_scores};
use super::contest::{CONTENDERS_MAX, is_of_answers};
use super::metrics::{distinct_names, no_ranking_warning, usual_goal};
use super::order::{self, UnknownColumn};
use super::report::{Comparison, Contestant, Measurement, Metric, MetricSource, Row};
use super::table::Order;
use super::verdict::{ADVICE, Test, count, largest_common_test, order_warning};

/// Row with the evaluations of its weights.
#[derive(Clone, Debug)]
pub struct Scored {
    /// The row, with only its validation scores.
    row: Row,
    /// Score by which the training chose the weights.
    main: Option<MainScore>,
    /// Direction in which that score improves; `None` for a job, whose comparison states it.
    goal: Option<SweepGoal>,
    /// Scores of evaluations, oldest first.
    tests: Vec<TestScores>,
}

/// Names of the measured rows in the headings of columns, by [`column_key`].
type DataNames = BTreeMap<String, String>;

/// Compares versions, and jobs beside them. `known` are metrics whose direction the recipe of a job states.
/// Without any score, the comparison has no metrics and is not ranked.
///
/// # Errors
/// If `order` names a column that the comparison lacks.
pub fn compare_scored(
    all: &[Scored],
    known: &[Metric],
    order: &Order,
) -> Result<Comparison, UnknownColumn> {
    let names = data_names(all);
    let jobs = Vec::from_iter(all.iter().map(|it| it.tested_row(&names)));
    let mut metrics = metrics(all, &jobs, known);
    let unlike = unlike_tests(all, &names);
    let mut unranked = BTreeSet::from_iter(unlike.names());
    // A version does not record its validation rows, and a single value leads only by default.
    let gives_no_order =
        |it: &&Metric| it.source == MetricSource::HeldOut || count(&jobs, &it.name) < 2;
    let orderless = metrics.iter().filter(|_| jobs.len() > 1).filter(gives_no_order);
    unranked.extend(orderless.map(|it| it.name.clone()));
    let ranking = match order.metric.as_deref() {
        Some(name) => order::named(&metrics, name, |it| count(&jobs, it) == jobs.len())?.clone(),
        None => largest_common_test(tests(all, &names, &metrics), &jobs, &unranked)
            .map_or_else(|| usual_ranking(all, &jobs, &metrics), Metric::clone),
    };
    let has_scores = !metrics.is_empty();
    metrics.retain(|metric| *metric != ranking);
    metrics.insert(0, ranking.clone());
    let mut comparison = Comparison {
        metric: ranking.name.clone(),
        goal: ranking.goal,
        keys: Vec::new(),
        metrics,
        jobs,
        groups: Vec::new(),
        warnings: Vec::new(),
        unranked,
        has_versions: true,
    };
    // The name of a version is its reference, by which `job` sorts.
    let sort = order.sort.as_deref().map(|column| if column == "name" { "job" } else { column });
    order::sort(&mut comparison, &[], sort)?;
    if !has_scores {
        comparison.metrics.clear();
        comparison.warnings.push(format!("none of these models has a score; {ADVICE}"));
    } else if !comparison.is_ranked() && ranking.source == MetricSource::HeldOut {
        comparison.warnings.push(format!(
            "a version does not record its validation rows, so `{}` is not comparable",
            ranking.name
        ));
    }
    comparison.warnings.extend(unlike.warnings("evaluations"));
    let of_order = [order_warning(&comparison), no_ranking_warning(&ranking)];
    comparison.warnings.extend(of_order.into_iter().flatten());
    comparison.warnings.extend(mark_warnings(&comparison.jobs, |row| Some(row.of.clone())));
    Ok(comparison)
}

/// Versions and jobs whose values in one column follow from the answers of their evaluations.
#[derive(Clone, Debug)]
pub struct TestContest {
    /// The ranking metric, or else the first such column.
    pub column: String,
    /// Name of that score in the answers.
    pub score: String,
    /// At least two rows with their evaluations, best first by the ranking metric.
    pub contenders: Vec<(Contestant, JobId)>,
}

/// Returns the contest in the `comparison` of `all`, if it is ranked and two rows share such a score.
#[must_use]
pub fn test_contest(all: &[Scored], comparison: &Comparison) -> Option<TestContest> {
    let ranking = comparison.metrics.first().filter(|_| comparison.is_ranked())?;
    let (names, mut rows) = (data_names(all), comparison.jobs.clone());
    order::rank(&mut rows, &[], ranking);
    let contender = |row: &Row, column: &str| {
        let scores = all.iter().find(|it| it.row.of == row.of)?.test_scores();
        let of_column = scores.filter(|(test, score, _)| {
            column_of(score, &names[&column_key(test, score)]) == column
        });
        let (newest, ..) = of_column.last()?;
        Some((row.of.clone(), newest.evaluation))
    };
    let columns = comparison.metrics.iter().map(|metric| &metric.name);
    let mut columns = columns.filter(|it| is_of_answers(it) && !comparison.unranked.contains(*it));
    columns.find_map(|column| {
        let found = rows.iter().filter_map(|row| contender(row, column));
        let contenders = Vec::from_iter(found.take(CONTENDERS_MAX));
        let (score, column) = (score_in(column).to_owned(), column.clone());
        (contenders.len() > 1).then_some(TestContest { column, score, contenders })
    })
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
    of_trainings.chain(unlike_tests(&all, &data_names(&all)).warnings("evaluations")).collect()
}

impl Scored {
    /// Returns what a version of the model `name` keeps.
    #[must_use]
    pub fn of_version(name: &ModelName, version: VersionLine) -> Self {
        let id = VersionId { name: name.clone(), number: version.number };
        let mut row = Row::of_version(id, version.origin.name, version.aliases);
        for (name, value) in version.validation {
            row.metrics.insert(eval_metric_name(&name), Measurement::once(value, None));
        }
        Self { row, main: version.main, goal: version.goal, tests: version.tests }
    }

    /// Returns a `row` of a `comparison` of jobs, with the `tests` that count for it.
    #[must_use]
    pub fn of_job(comparison: &Comparison, row: &Row, tests: Vec<TestScores>) -> Self {
        let mut row = row.clone();
        row.values.clear();
        for metric in comparison.metrics.iter().filter(|it| it.source != MetricSource::HeldOut) {
            row.metrics.remove(&metric.name);
        }
        Self { row, main: Some(MainScore::of_training(&comparison.metric)), goal: None, tests }
    }

    /// Iterates over the test scores, oldest first, so that a repeated evaluation replaces them.
    fn test_scores(&self) -> impl Iterator<Item = (&TestScores, &String, f64)> {
        let tests = self.tests.iter();
        tests.flat_map(|test| test.values.iter().map(move |(name, value)| (test, name, *value)))
    }

    /// Returns the row with its test scores.
    fn tested_row(&self, names: &DataNames) -> Row {
        let mut row = self.row.clone();
        for (test, score, value) in self.test_scores() {
            let column = column_of(score, &names[&column_key(test, score)]);
            let measured = Measurement::of_test(value, row.result_step, test.mark.as_deref());
            row.metrics.insert(column, measured);
        }
        row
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
fn metrics(all: &[Scored], rows: &[Row], known: &[Metric]) -> Vec<Metric> {
    let names = BTreeSet::from_iter(rows.iter().flat_map(|row| row.metrics.keys()));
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

/// Returns the test scores among `metrics`.
fn tests<'a>(all: &[Scored], names: &DataNames, metrics: &'a [Metric]) -> Vec<Test<'a>> {
    let scores = all.iter().flat_map(Scored::test_scores);
    let sizes =
        BTreeMap::from_iter(scores.map(|(test, score, _)| {
            (column_of(score, &names[&column_key(test, score)]), test.rows)
        }));
    let test = |metric: &'a Metric| {
        let is_main = all.iter().any(|it| it.has_main(metric));
        Some(Test { metric, size: *sizes.get(&metric.name)?, is_main })
    };
    metrics.iter().filter_map(test).collect()
}

/// Returns the main score that most rows have, or without any score the validation loss. Of equal ones
/// it is the first, and so that of a test.
fn usual_ranking(all: &[Scored], rows: &[Row], metrics: &[Metric]) -> Metric {
    let most = metrics
        .iter()
        .rev()
        .max_by_key(|metric| (all.iter().any(|it| it.has_main(metric)), count(rows, &metric.name)));
    most.cloned().unwrap_or_else(|| Metric {
        name: eval_metric_name("loss"),
        goal: SweepGoal::Minimize,
        source: MetricSource::HeldOut,
    })
}

/// Returns the test scores whose conditions differ.
fn unlike_tests(all: &[Scored], names: &DataNames) -> Unlike {
    let mut scores = Vec::new();
    for scored in all {
        for (test, name, _) in scored.test_scores() {
            let score = Score {
                of: scored.row.of.clone(),
                name,
                rows_name: test.rows_name.clone(),
                column: names[&column_key(test, name)].clone(),
                conditions: test.conditions(name),
            };
            scores.push((rows_key(test, name), score));
        }
    }
    unlike_scores(scores)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compare::to_csv;

    fn test(rows: &str, tokens: u32, value: f64) -> TestScores {
        let conditions =
            json!([["rows", {"exact": rows}], [{"setting": "max_new_tokens"}, {"exact": tokens}]]);
        serde_json::from_value(json!({
            "evaluation": 9, "rows_name": "test.csv", "rows": 5, "settings": [], "main": "exact_match",
            "values": {"exact_match": value}, "conditions": {"exact_match": conditions},
        }))
        .unwrap()
    }

    fn validated(number: u64, metric: &str, value: f64) -> Scored {
        let id = VersionId { name: "m".parse().unwrap(), number };
        let mut row = Row::of_version(id, "job:1".into(), Vec::new());
        row.metrics.insert(metric.into(), Measurement::once(value, None));
        Scored { row, main: Some(MainScore::of_training(metric)), goal: None, tests: Vec::new() }
    }

    fn version(number: u64, loss: f64, tests: &[TestScores]) -> Scored {
        Scored { tests: tests.into(), ..validated(number, "eval_loss", loss) }
    }

    fn job(id: u64, loss: f64, tests: &[TestScores]) -> Scored {
        let mut scored = version(0, loss, tests);
        scored.row.of = Contestant::Job(JobId(id));
        scored
    }

    fn references(comparison: &Comparison) -> String {
        Vec::from_iter(comparison.jobs.iter().map(|it| it.of.to_string())).join(" ")
    }

    fn compared(all: &[Scored], metric: Option<&str>) -> (String, Comparison) {
        let order = Order { metric: metric.map(Into::into), sort: None };
        let found = compare_scored(all, &[], &order).unwrap();
        (references(&found), found)
    }

    #[test]
    fn a_csv_file_begins_with_references_and_has_no_step_of_a_version() {
        let (_, found) = compared(&[version(1, 0.5, &[])], None);
        let expected = "reference,aliases,from,eval_loss,eval_loss_step,eval_loss_best,\
                        eval_loss_best_step,tags,note\r\nmodel:m@1,,job:1,0.5,,,,,\r\n";
        assert_eq!(String::from_utf8(to_csv(&found).unwrap()).unwrap(), expected);
    }

    #[test]
    fn versions_without_any_score_have_no_column() {
        let mut unscored = version(1, 0.5, &[]);
        unscored.row.metrics.clear();
        let (_, found) = compared(std::slice::from_ref(&unscored), None);
        assert!(found.metrics.is_empty() && found.warnings[0].starts_with("none of these"));
        assert_eq!(compared(&[unscored, version(2, 0.5, &[])], None).1.metrics.len(), 1);
    }

    #[test]
    fn the_newest_test_score_ranks_and_a_validation_does_not() {
        let first = version(1, 0.1, &[test("a", 8, 0.9), test("a", 8, 0.2)]);
        let trained = job(7, 0.3, &[test("a", 8, 0.5)]);
        let (order, found) = compared(&[first.clone(), trained.clone()], None);
        assert_eq!((&*order, &found.warnings[..]), ("job:7 model:m@1", &[][..]));
        assert_eq!(found.metric, "exact_match@test.csv");

        let tied = job(8, 0.2, &trained.tests);
        assert_eq!(compared(&[trained.clone(), tied], None).0, "job:8 job:7");

        let all = [first, trained, version(2, 0.2, &[])];
        let (order, found) = compared(&all, Some("eval_loss"));
        assert_eq!((&*order, found.is_ranked()), ("model:m@1 model:m@2 job:7", false));
        assert!(found.warnings[0].contains("`eval_loss` is not comparable"), "{found:?}");
        let (order, found) = compared(&all, None);
        assert_eq!(order, "job:7 model:m@1 model:m@2");
        assert!(found.warnings[0].contains("was not measured for model:m@2;"), "{found:?}");
    }

    #[test]
    fn the_best_row_meets_the_others_with_their_newest_comparable_evaluations() {
        let of_job = |id, tokens, value| {
            let mut scores = test("a", tokens, value);
            scores.evaluation = JobId(id);
            scores
        };
        let contest = |all: &[Scored]| test_contest(all, &compared(all, None).1);
        let first = version(1, 0.1, &[of_job(3, 8, 0.9), of_job(4, 8, 0.2)]);
        let found = contest(&[first.clone(), job(7, 0.3, &[of_job(8, 8, 0.5)])]).unwrap();
        let named = found.contenders.iter().map(|(of, id)| format!("{of} {id}"));
        assert_eq!(Vec::from_iter(named), ["job:7 8", "model:m@1 4"]);
        assert_eq!((&*found.column, &*found.score), ("exact_match@test.csv", "exact_match"));
        assert!(contest(&[first, version(2, 0.1, &[of_job(8, 64, 0.5)])]).is_none());
    }

    #[test]
    fn the_largest_common_test_ranks_and_a_smoke_test_does_not() {
        let sized = |name, rows, value| {
            let mut scores = test(name, 8, value);
            scores.rows = rows;
            scores
        };
        for (few, many) in [("a", "b"), ("b", "a")] {
            let first = version(1, 0.1, &[sized(many, 60, 0.5), sized(few, 6, 0.9)]);
            let second = |tests: &[TestScores]| [first.clone(), version(2, 0.2, tests)];
            let (whole, smoke) = (sized(many, 60, 0.6), sized(few, 6, 0.1));
            assert_eq!(compared(&second(&[whole.clone(), smoke]), None).0, "model:m@2 model:m@1");
            assert_eq!(compared(&second(&[whole]), None).0, "model:m@2 model:m@1");
            assert!(!compared(&second(&[]), None).1.is_ranked());
        }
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
            references(&compare_scored(&all, &[], &order).unwrap())
        };
        assert_eq!(numbers("eval_loss"), "model:m@2 model:m@1 model:m@3");
        assert_eq!(numbers("name"), "model:m@1 model:m@2 model:m@3");
    }

    #[test]
    fn a_sort_by_what_versions_lack_is_refused() {
        let all = [version(1, 0.1, &[]), job(7, 0.3, &[])];
        for column in ["steps", "gpu_hours"] {
            let order = Order { metric: None, sort: Some(column.into()) };
            assert_eq!(
                compare_scored(&all, &[], &order).unwrap_err().to_string(),
                format!(
                    "these versions have no column `{column}`, expected one of: job, name, eval_loss"
                )
            );
        }
    }

    #[test]
    fn a_metric_that_only_describes_a_run_gets_the_warning_of_jobs() {
        let all = [validated(1, "eval_completions/mean_length", 9.0)];
        let (_, found) = compared(&all, Some("completions/mean_length"));
        assert!(found.warnings[0].contains("does not measure quality"), "{found:?}");
    }

    #[test]
    fn a_score_has_the_direction_that_its_training_gave_it() {
        let with_errors = |number, errors| Scored {
            goal: Some(SweepGoal::Minimize),
            ..validated(number, "eval_errors", errors)
        };
        let all = [with_errors(1, 5.0), with_errors(2, 3.0)];
        assert_eq!(compared(&all, None).1.goal, SweepGoal::Minimize);
    }

    #[test]
    fn a_limit_that_follows_the_answers_is_named_in_a_warning() {
        let raised = json!(test("a", 77, 0.5)).to_string().replace("77", "\"64 or more\"");
        let raised: TestScores = serde_json::from_str(&raised).unwrap();
        let all = [version(1, 0.1, &[test("a", 64, 0.2)]), version(2, 0.1, &[raised])];
        let (_, found) = compared(&all, None);
        let both = "(64 in model:m@1; 64 or more in model:m@2)";
        assert!(found.warnings[0].contains(both), "{found:?}");
    }

    #[test]
    fn the_only_common_test_of_a_file_that_has_changed_needs_no_suffix() {
        let first = version(1, 0.1, &[test("old", 8, 0.9), test("new", 8, 0.2)]);
        let with = |tests: &[TestScores]| [first.clone(), version(2, 0.1, tests)];
        let name = "exact_match@test.csv";
        let (order, found) = compared(&with(&[test("new", 8, 0.5)]), Some(name));
        assert_eq!((&*order, found.is_ranked()), ("model:m@2 model:m@1", true));

        let order = Order { metric: Some(name.into()), sort: None };
        for all in [with(&first.tests), with(&[test("newest", 8, 0.5)])] {
            let error = compare_scored(&all, &[], &order).unwrap_err().to_string();
            assert!(error.contains("the suffix after `#` marks"), "{error}");
        }
    }

    #[test]
    fn other_settings_get_a_warning_and_other_rows_a_column() {
        let first = || version(1, 0.1, &[test("a", 8, 0.2)]);
        let (_, found) = compared(&[first(), version(2, 0.1, &[test("a", 64, 0.5)])], None);
        let expected = "the evaluations differ in `max_new_tokens` (8 in model:m@1; 64 in model:m@2), \
                        so `exact_match@test.csv` is not comparable";
        assert_eq!((&*found.warnings[0], found.is_ranked()), (expected, false));
        let (_, found) = compared(&[first(), version(2, 0.1, &[test("b", 8, 0.5)])], None);
        let tagged = found.metrics.iter().filter(|it| it.name.starts_with("exact_match@test.csv#"));
        assert_eq!(tagged.count(), 2);
    }
}
