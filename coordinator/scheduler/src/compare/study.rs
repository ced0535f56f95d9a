//! The short table of a comparison: a row for each configuration, whatever its seeds, and the
//! baselines. Tables, significance tests and figures are made from it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use fleetune_analysis::seeds::SeedContrast;
use fleetune_shared::JobId;
use fleetune_shared::recipe::SweepGoal;
use fleetune_shared::safe_text::sanitize_line;
use fleetune_shared::trial_label::{SEED, trial_labels};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::column_names::{data_in, score_in};
use super::comparable::name_jobs;
use super::metrics::cost;
use super::order::by_value;
use super::report::{Comparison, MetricSource, Row, Spread};
use super::seeds::spread;

/// Number of configurations against which the best is tested.
const TESTED_MAX: usize = 7;
/// Most marks that follow a name. A mark includes a number of rows, so seeds can have different marks.
const MARKS_MAX: usize = 3;

/// Rows on which evaluation jobs have measured the compared jobs under the same options.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TestSet {
    /// Name after the `@` of its columns.
    pub name: String,
    /// The evaluation jobs in those columns.
    pub evaluations: Vec<JobId>,
    /// Baselines on these rows. Their scores have the names of `fleetune eval`.
    pub baselines: Vec<Baseline>,
}

/// Scores that need no training: those of a base, or of a trivial answer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Baseline {
    /// Its description, such as `base, 6-shot` or `commonest answer`.
    pub name: String,
    /// For a base, its `model_name_or_path`, and the keys of its prompt in which the jobs differ.
    pub values: Map<String, Value>,
    /// Evaluation job that has measured it.
    pub evaluation: JobId,
    /// Its scores by name.
    pub scores: BTreeMap<String, f64>,
    /// Reasons not to take them as they are, such as `the stop text spoils 14 of 18 rows`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub marks: BTreeSet<String>,
}

impl Baseline {
    /// Returns one without marks.
    #[must_use]
    pub fn new(
        name: String,
        values: Map<String, Value>,
        evaluation: JobId,
        scores: BTreeMap<String, f64>,
    ) -> Self {
        Self { name, values, evaluation, scores, marks: BTreeSet::new() }
    }
}

/// Returns a name with the marks of its scores, as in `fine-tuned (measured on trained rows)`.
#[must_use]
pub fn with_marks(name: &str, marks: &BTreeSet<String>) -> String {
    if marks.is_empty() {
        return name.to_owned();
    }
    let mut shown = Vec::from_iter(marks.iter().take(MARKS_MAX).cloned());
    shown.extend((marks.len() > MARKS_MAX).then(|| format!("{} more", marks.len() - MARKS_MAX)));
    sanitize_line(&format!("{name} ({})", shown.join("; ")))
}

/// Jobs that differ only by `seed`, or a single job.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Configuration {
    /// Values of the keys in which configurations differ.
    pub values: Map<String, Value>,
    /// Jobs in its means.
    pub jobs: Vec<JobId>,
    /// Statistics of each score over the jobs that have it.
    pub scores: BTreeMap<String, Spread>,
    /// Reasons not to take the scores of one of its jobs as they are.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub marks: BTreeSet<String>,
}

impl Configuration {
    /// Sums up the scores of some jobs.
    pub fn of<'a>(
        values: Map<String, Value>,
        members: impl Iterator<Item = (JobId, &'a BTreeMap<String, f64>)>,
    ) -> Self {
        let (mut jobs, mut samples) = (Vec::new(), BTreeMap::<&String, Vec<f64>>::new());
        for (job, scores) in members {
            jobs.push(job);
            scores.iter().for_each(|(name, value)| samples.entry(name).or_default().push(*value));
        }
        let scores =
            samples.into_iter().filter_map(|(name, it)| Some((name.clone(), spread(&it)?)));
        Self { values, jobs, scores: scores.collect(), marks: BTreeSet::new() }
    }

    /// Returns its size, mean and standard deviation in a column, if it has several seeds there.
    fn sample(&self, column: &str) -> Option<(usize, f64, f64)> {
        let Spread { n, mean, std } = *self.scores.get(column)?;
        Some((n, mean, std?))
    }
}

/// Test of the best configuration against another.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct ConfigurationTest {
    /// Indices of the best and of the other among the configurations.
    pub configurations: [usize; 2],
    /// Name of the tested score.
    pub column: String,
    /// The outcome. Its text begins with both configurations.
    #[serde(flatten)]
    pub contrast: SeedContrast,
}

/// Scores by configuration, beside their baselines.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Study {
    /// Recipe keys in which the configurations differ.
    pub keys: Vec<String>,
    /// Names of the scores, the main one first.
    pub columns: Vec<String>,
    /// Configurations in the order of their values.
    pub configurations: Vec<Configuration>,
    /// Baselines, whose scores have the names of the columns.
    pub baselines: Vec<Baseline>,
    /// Tests of the main score between configurations with several seeds.
    pub tests: Vec<ConfigurationTest>,
}

impl Study {
    /// Orders the rows of a table without tests, and leaves out those with no score in `columns`.
    #[must_use]
    pub fn new(
        columns: Vec<String>,
        mut configurations: Vec<Configuration>,
        mut baselines: Vec<Baseline>,
    ) -> Self {
        configurations.iter_mut().for_each(|it| it.scores.retain(|name, _| columns.contains(name)));
        configurations.retain(|it| !it.scores.is_empty());
        baselines.iter_mut().for_each(|it| it.scores.retain(|name, _| columns.contains(name)));
        baselines.retain(|it| !it.scores.is_empty());

        let keys = BTreeSet::from_iter(configurations.iter().flat_map(|it| it.values.keys()));
        let mut keys = Vec::from_iter(keys.into_iter().cloned());
        // Readers look for the model first, and baselines have no other key.
        keys.sort_by_key(|key| key != "model_name_or_path");
        let by_values = |a: &Map<String, Value>, b: &Map<String, Value>| {
            let of = |key| by_value(a.get(key).unwrap_or_default(), b.get(key).unwrap_or_default());
            keys.iter().map(of).find(|order| order.is_ne()).unwrap_or(std::cmp::Ordering::Equal)
        };
        configurations.sort_by(|a, b| by_values(&a.values, &b.values));
        // Trivial answers have no values, and come last.
        baselines.sort_by(|a, b| {
            a.values.is_empty().cmp(&b.values.is_empty()).then(by_values(&a.values, &b.values))
        });
        Self { keys, columns, configurations, baselines, tests: Vec::new() }
    }

    /// Returns the table of a comparison. It has the test scores, or else the ranking metric. Those
    /// that more jobs have come first, and the others in the `order` of their names. Losses stand in it
    /// only if they rank, or if nothing else was tested. Of the tests on files of one name, it
    /// leaves out those that at most half as many jobs had as another.
    #[must_use]
    pub fn of(comparison: &Comparison, order: &[String], test_sets: &[TestSet]) -> Self {
        let tested = comparison.metrics.iter().filter(|it| it.source == MetricSource::EvalJob);
        let mut columns = Vec::from_iter(tested.map(|it| it.name.clone()));
        let jobs = |name: &String| {
            comparison.jobs.iter().filter(|row| row.metrics.contains_key(name)).count()
        };
        columns.sort_by_cached_key(|name| {
            (
                *name != comparison.metric,
                comparison.unranked.contains(name),
                Reverse(jobs(name)),
                order.iter().position(|it| it == name),
            )
        });
        let all = columns.clone();
        let is_side_test = |name: &String| {
            all.iter().any(|other| are_variants(name, other) && jobs(other) >= 2 * jobs(name))
        };
        columns.retain(|name| *name == comparison.metric || !is_side_test(name));
        let is_loss = |name: &String| {
            matches!(score_in(name), "loss" | "perplexity") && *name != comparison.metric
        };
        if !columns.iter().all(is_loss) {
            columns.retain(|name| !is_loss(name));
        }
        if columns.is_empty() {
            columns.push(comparison.metric.clone());
        }
        let configurations = configurations(comparison, &columns);
        let mut study = Self::new(columns, configurations, joined(test_sets));
        let main = comparison.metrics.iter().find(|it| it.name == study.columns[0]);
        if !comparison.unranked.contains(&study.columns[0]) {
            study.tests = study.tested(main.map_or(comparison.goal, |it| it.goal));
        }
        study
    }

    /// Returns a warning for each kind of thing in `comparison` that the table lacks. A table with
    /// versions has all rows and scores.
    #[must_use]
    pub fn omissions(&self, comparison: &Comparison) -> Vec<String> {
        if comparison.has_versions {
            return Vec::new();
        }
        let (main, mut warnings) = (&self.columns[0], Vec::new());
        let lacking =
            comparison.jobs.iter().filter(|it| it.complete && !it.metrics.contains_key(main));
        let lacking = Vec::from_iter(lacking.filter_map(Row::job));
        if !lacking.is_empty() {
            warnings.push(format!(
                "`{main}` leaves out {}, for lack of a value; `fleetune eval JOB --fleet --data \
                 FILE` scores a job",
                name_jobs(&lacking)
            ));
        }
        let names = comparison.metrics.iter().map(|it| &it.name);
        let mut others = names.filter(|it| are_variants(it, main) && !self.columns.contains(it));
        if let Some(other) = others.find(|it| score_in(it) == score_in(main)) {
            warnings.push(format!(
                "the score `{other}` is left out, since few jobs were evaluated on that data; \
                 `--metric {other}` shows it"
            ));
        }
        warnings
    }

    /// Returns whether a configuration has more than one seed.
    #[must_use]
    pub fn has_seeds(&self) -> bool {
        self.configurations.iter().any(|it| it.jobs.len() > 1)
    }

    fn tested(&self, goal: SweepGoal) -> Vec<ConfigurationTest> {
        let column = &self.columns[0];
        let samples = self.configurations.iter().enumerate();
        let mut samples =
            Vec::from_iter(samples.filter_map(|(at, it)| Some((at, it.sample(column)?))));
        samples.sort_by(|a, b| cost(goal, a.1.1).total_cmp(&cost(goal, b.1.1)));
        let Some((&(best, of_best), others)) = samples.split_first() else { return Vec::new() };
        let names = self.names();
        let test = |&(other, of_other): &(usize, _)| {
            let mut contrast = SeedContrast::of(column, [of_best, of_other]);
            let [first, second] = [best, other].map(|at| &names[at]);
            contrast.text = format!("{first} against {second}: {}", contrast.text);
            ConfigurationTest { configurations: [best, other], column: column.clone(), contrast }
        };
        others.iter().take(TESTED_MAX).map(test).collect()
    }

    /// Names the configurations by their values, as in `r=8 optim=sgd`.
    fn names(&self) -> Vec<String> {
        let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let pairs = |it: &Configuration| {
            self.keys
                .iter()
                .filter_map(|key| Some((key.clone(), text(it.values.get(key)?))))
                .collect()
        };
        let labels = trial_labels(&Vec::from_iter(self.configurations.iter().map(pairs)));
        let name = |(label, it): (String, &Configuration)| {
            if label.is_empty() { name_jobs(&it.jobs) } else { label }
        };
        labels.into_iter().zip(&self.configurations).map(name).collect()
    }
}

/// Returns whether two columns are of files of one name, but of different evaluations, as `acc@t.csv#3f2a1c`
/// and `loss@t.csv#84308a` are.
fn are_variants(first: &str, second: &str) -> bool {
    let [first, second] = [first, second].map(data_in);
    first != second && first.split('#').next() == second.split('#').next()
}

/// Returns the groups of seeds, and each other configuration by its newest complete job. Beside
/// versions, no recipe keys tell configurations apart, so there are none. Only the scores in `columns`
/// give marks.
fn configurations(comparison: &Comparison, columns: &[String]) -> Vec<Configuration> {
    if comparison.has_versions {
        return Vec::new();
    }
    let groups = &comparison.groups;
    let grouped =
        BTreeSet::from_iter(groups.iter().flat_map(|it| it.jobs.iter().chain(&it.left_out)));
    let rows =
        BTreeMap::from_iter(comparison.jobs.iter().filter_map(|row| Some((row.job()?, row))));
    let mut newest = BTreeMap::new();
    for (&id, row) in rows.iter().filter(|(id, row)| row.complete && !grouped.contains(id)) {
        let mut values = row.values.clone();
        values.shift_remove(SEED);
        let scores = row.metrics.iter().map(|(name, it)| (name.clone(), it.value)).collect();
        let single = Configuration::of(values, [(id, &scores)].into_iter());
        newest.insert(Value::from(single.values.clone()).to_string(), single);
    }
    let of_groups = groups.iter().map(|group| Configuration {
        values: group.values.clone(),
        jobs: group.jobs.clone(),
        scores: group.metrics.clone(),
        marks: BTreeSet::new(),
    });
    let marked = |it: Configuration| {
        let members = it.jobs.iter().filter_map(|id| rows.get(id));
        Configuration { marks: members.flat_map(|row| row.marks_in(columns)).collect(), ..it }
    };
    of_groups.chain(newest.into_values()).map(marked).collect()
}

/// Gives each baseline one row, with its scores on all test sets.
fn joined(test_sets: &[TestSet]) -> Vec<Baseline> {
    let mut all: Vec<Baseline> = Vec::new();
    for set in test_sets {
        for own in &set.baselines {
            let scores =
                own.scores.iter().map(|(score, it)| (format!("{score}@{}", set.name), *it));
            match all.iter_mut().find(|it| it.name == own.name && it.values == own.values) {
                Some(known) => {
                    known.scores.extend(scores);
                    known.marks.extend(own.marks.iter().cloned());
                }
                None => all.push(Baseline { scores: scores.collect(), ..own.clone() }),
            }
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn comparison() -> Comparison {
        let group = |r: u64, first: u64, mean: f64| {
            let spread = json!({"n": 3, "mean": mean, "std": 0.01});
            json!({"values": {"r": r}, "jobs": [first, first + 1, first + 2], "left_out": [],
                "metrics": {"eval_loss": spread, "loss@t": spread, "acc@t": spread}})
        };
        let single = |id: u64, complete: bool| {
            json!({"id": id, "name": "", "user": "", "phase": "succeeded", "status": "",
                "complete": complete, "gpu_hours": 0, "values": {"r": 2, "seed": 1},
                "metrics": {"acc@t": {"value": id as f64 / 100.0, "step": 1}}})
        };
        let metric = |name: &str, goal: &str, source: &str| json!({"name": name, "goal": goal, "source": source});
        serde_json::from_value(json!({
            "metric": "eval_loss", "goal": "minimize", "keys": ["r", "seed"], "warnings": [],
            "metrics": [metric("eval_loss", "minimize", "held_out"),
                metric("acc@t", "maximize", "eval_job"), metric("loss@t", "minimize", "eval_job")],
            "jobs": [single(21, true), single(20, true), single(22, false)],
            "groups": [group(16, 1, 0.8), group(4, 4, 0.5), group(8, 7, 0.79)],
        }))
        .unwrap()
    }

    #[test]
    fn the_best_configuration_is_tested_over_seeds_by_the_test_score() {
        let study = Study::of(&comparison(), &[], &[]);
        assert_eq!(study.columns, ["acc@t"]);
        let first_jobs = Vec::from_iter(study.configurations.iter().map(|it| it.jobs[0].0));
        assert_eq!(first_jobs, [21, 4, 7, 1]);
        let found = study.tests.iter().map(|it| (it.configurations, it.contrast.within_noise));
        assert_eq!(Vec::from_iter(found), [([3, 2], Some(true)), ([3, 1], Some(false))]);
        let text = &study.tests[0].contrast.text;
        assert!(
            text.starts_with("r=16 against r=8: acc@t +0.0100 is within the noise (3 and 3 seeds"),
            "{text}"
        );
    }

    #[test]
    fn scores_that_are_not_comparable_are_not_tested() {
        let mut comparison = comparison();
        comparison.unranked.insert("acc@t".into());
        assert!(Study::of(&comparison, &[], &[]).tests.is_empty());
    }

    #[test]
    fn a_score_of_one_job_does_not_lead_the_table() {
        let mut comparison = comparison();
        let mut stray = comparison.metrics[1].clone();
        stray.name = "acc@few".into();
        comparison.metrics.insert(1, stray);
        let value = comparison.jobs[0].metrics["acc@t"].clone();
        comparison.jobs[0].metrics.insert("acc@few".into(), value.clone());
        assert_eq!(Study::of(&comparison, &[], &[]).columns, ["acc@t", "acc@few"]);

        comparison.metrics[1].name = "acc@t#2".into();
        comparison.jobs[0].metrics.insert("acc@t#2".into(), value);
        let study = Study::of(&comparison, &[], &[]);
        assert_eq!(study.columns, ["acc@t"]);
        assert!(study.omissions(&comparison)[0].contains("`acc@t#2` is left out"));
        comparison.jobs[1].metrics.clear();
        assert_eq!(
            study.omissions(&comparison)[0],
            "`acc@t` leaves out job 20, for lack of a value; `fleetune eval JOB --fleet --data \
             FILE` scores a job"
        );
    }

    #[test]
    fn a_baseline_has_one_row_for_all_test_sets() {
        let set = |name: &str, value: f64| {
            let scores = [("acc".to_owned(), value)].into();
            let mut baseline = Baseline::new("a".into(), Map::new(), JobId(1), scores);
            baseline.marks.extend((name == "u").then(|| "spoiled".into()));
            TestSet { name: name.into(), evaluations: Vec::new(), baselines: vec![baseline] }
        };
        let [only] = &joined(&[set("t", 0.25), set("u", 0.5)])[..] else { panic!("several rows") };
        assert_eq!(json!(only.scores), json!({"acc@t": 0.25, "acc@u": 0.5}));
        assert_eq!(with_marks(&only.name, &only.marks), "a (spoiled)");
    }
}
