//! `fleetune compare`: one line per job or version, one per group of seeds, and the table of test scores.

use std::collections::BTreeMap;

use fleetune_scheduler::compare::columns::metric_columns;
use fleetune_scheduler::compare::study::Study;
use fleetune_scheduler::compare::value_texts::{MISSING, value_text};
use fleetune_scheduler::compare::{Comparison, Metric, MetricSource, Row, SeedGroup};
use fleetune_shared::recipe::SweepGoal;
use fleetune_shared::registry::Alias;
use fleetune_shared::tool_use::ToolUse;
use fleetune_shared::{Device, JobId};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Map, Value};

use super::jobs::short_name;
use super::labels::ends_apart;
use super::phase::phase_colour;
use super::short_table::short_table;
use super::table::Field;
use super::text::wrapped;
use super::{Colour, Section, Show, Style, Table, sanitize_line, shortened, to_json};

/// Maximum length of a recipe's value in a cell.
const VALUE_CHARS_MAX: usize = 28;
/// Maximum number of groups of seeds in a table.
const GROUPS_MAX: usize = 50;

/// Heading in the form that [`Table::new`] takes, and the cells below it.
type Column = (String, Vec<Field>);

/// A comparison with its scores by configuration.
pub(crate) struct ComparisonReport<'a> {
    pub(crate) comparison: &'a Comparison,
    pub(crate) study: &'a Study,
}

impl ComparisonReport<'_> {
    fn has_tests(&self) -> bool {
        self.comparison.metrics.iter().any(|it| it.source == MetricSource::EvalJob)
    }

    /// Returns whether each job is in the mean of a group of seeds.
    fn has_only_means(&self) -> bool {
        let Comparison { jobs, groups, .. } = self.comparison;
        let is_in_mean = |id: JobId| groups.iter().any(|group| group.jobs.contains(&id));
        (1..=GROUPS_MAX).contains(&groups.len()) && jobs.iter().filter_map(Row::job).all(is_in_mean)
    }

    /// Joins tables, the outcomes of the significance tests, and notes.
    fn page(&self, mut parts: Vec<String>, notes: &[String], style: Style) -> String {
        let findings = self.study.tests.iter().flat_map(|test| lines(&test.contrast.text, style));
        parts.push(Vec::from_iter(findings).join("\n"));
        let notes = notes.iter().flat_map(|note| lines(note, style));
        parts.push(Vec::from_iter(notes.map(|line| style.paint(Colour::Quiet, &line))).join("\n"));
        parts.retain(|part| !part.is_empty());
        parts.join("\n\n")
    }
}

impl Show for ComparisonReport<'_> {
    fn table(&self, style: Style) -> String {
        let Self { comparison, study } = *self;
        let (text, omitted) = jobs(comparison, style);
        let mut tables = vec![text];
        if !comparison.groups.is_empty() {
            tables.push(groups(comparison, style));
        }
        if self.has_tests() && (study.has_seeds() || !study.baselines.is_empty()) {
            tables.push(short_table(study, style));
        }
        self.page(tables, &notes(comparison, &omitted), style)
    }

    fn brief(&self, style: Style) -> String {
        if !self.has_only_means() {
            return self.table(style);
        }
        let (table, direction) = match self.has_tests() {
            true => (short_table(self.study, style), None),
            false => (
                groups(self.comparison, style),
                (self.comparison.is_ranked())
                    .then(|| direction(&self.comparison.metric, self.comparison.goal)),
            ),
        };
        let notes = direction.into_iter().chain(["--verbose lists each job".to_owned()]);
        self.page(vec![table], &Vec::from_iter(notes), style)
    }

    fn json(&self) -> Value {
        let Self { comparison, study } = *self;
        let is_ranked = comparison.is_ranked();
        to_json(&ComparisonJson {
            metric: is_ranked.then_some(comparison.metric.as_str()),
            goal: is_ranked.then_some(comparison.goal),
            keys: &comparison.keys,
            metrics: &comparison.metrics,
            jobs: comparison.jobs.iter().filter(|row| row.job().is_some()).collect(),
            groups: &comparison.groups,
            study,
            warnings: &comparison.warnings,
            with_versions: comparison.has_versions.then(|| ModelsJson {
                models: comparison.jobs.iter().map(ModelJson::of).collect(),
            }),
        })
    }

    fn quiet(&self) -> String {
        Vec::from_iter(self.comparison.jobs.iter().map(|row| label(self.comparison, row)))
            .join("\n")
    }
}

fn lines(text: &str, style: Style) -> Vec<String> {
    wrapped(&sanitize_line(text), style.columns())
}

/// Returns the number of a row's job, or beside versions the row's reference.
fn label(comparison: &Comparison, row: &Row) -> String {
    let number = row.job().filter(|_| !comparison.has_versions);
    number.map_or_else(|| row.of.to_string(), |id| id.to_string())
}

/// Iterates over the metrics that have a column.
fn shown_metrics(comparison: &Comparison) -> impl Iterator<Item = &Metric> {
    // The runs decide only the order of the columns.
    let columns = metric_columns(&[], comparison);
    comparison.metrics.iter().filter(move |it| columns.contains(&it.name))
}

/// Returns the use of tools in a job's validation.
fn tool_use(row: &Row) -> Option<ToolUse> {
    ToolUse::read(|name| row.score(&format!("eval_{name}")))
}

/// Returns the table of jobs and versions, and the columns for which the terminal is too narrow.
fn jobs(comparison: &Comparison, style: Style) -> (String, Vec<String>) {
    let rows = &comparison.jobs;
    let column = |heading: &str, cell: &dyn Fn(&Row) -> Field| -> Column {
        (sanitize_line(heading), rows.iter().map(cell).collect())
    };
    let heading = if comparison.has_versions { "model" } else { "job" };
    let mut first = vec![column(heading, &|row| label(comparison, row).into())];
    first.push(match comparison.has_versions {
        true => column("?aliases", &|row| aliases(row).into()),
        false => column("status", &status),
    });
    let mut rest = Vec::new();
    for (index, metric) in shown_metrics(comparison).enumerate() {
        // A narrow terminal keeps only the first metric, which ranks.
        let (columns, mark) = if index == 0 { (&mut first, ">") } else { (&mut rest, "?>") };
        columns.push(column(&format!("{mark}{}", metric.name), &|row| value(row, metric).into()));
    }
    if rows.iter().any(|row| tool_use(row).is_some()) {
        let cell = |row: &Row| tool_use(row).map_or(MISSING.to_owned(), |it| it.to_string()).into();
        rest.push(column("?tools", &cell));
    }
    if comparison.has_versions {
        rest.push(column("??from", &|row| short_name(&row.name).into()));
    } else {
        if comparison.metrics.first().is_some_and(|metric| metric.source == MetricSource::HeldOut) {
            first.push(column("?best@step", &|row| best(row, &comparison.metric).into()));
        }
        let on_cpus = is_on_cpus(comparison);
        first.push(column("?>steps", &|row| steps(row).into()));
        let heading = if on_cpus { "?>cpu-h" } else { "?>gpu-h" };
        first.push(column(heading, &|row| hours(row, on_cpus).into()));
        if rows.iter().any(|row| row.name != rows[0].name) {
            let name = column("??name", &|row| shortened(&sanitize_line(&row.name), 28).into());
            rest.insert(0, name);
        }
    }
    let values: Vec<_> = rows.iter().map(|row| &row.values).collect();
    fitted(style, &first, &values, &rest)
}

fn groups(comparison: &Comparison, style: Style) -> String {
    let groups = &comparison.groups[..comparison.groups.len().min(GROUPS_MAX)];
    let column = |heading: &str, cell: &dyn Fn(&SeedGroup) -> String| -> Column {
        (sanitize_line(heading), groups.iter().map(|group| cell(group).into()).collect())
    };
    let ids = |ids: &[JobId]| match ids {
        [] => MISSING.to_owned(),
        ids => shortened(&ids.iter().map(JobId::to_string).collect::<Vec<_>>().join(","), 16),
    };
    let mean = |group: &SeedGroup, name: &str| match group.metrics.get(name) {
        Some(spread) => {
            let std = spread.std.map_or(MISSING.to_owned(), |std| format!("{std:.4}"));
            let is_partial = name != comparison.metric && spread.n != group.jobs.len();
            let n = if is_partial { format!(" (n={})", spread.n) } else { String::new() };
            format!("{:.4} ± {std}{n}", spread.mean)
        }
        None => MISSING.to_owned(),
    };
    let metric = &comparison.metric;
    let mut first = vec![
        column("seeds of jobs", &|group| ids(&group.jobs)),
        column(">n", &|group| group.metrics.get(metric).map_or(0, |it| it.n).to_string()),
        column(&format!("{metric} ± sd"), &|group| mean(group, metric)),
    ];
    if groups.iter().any(|group| !group.left_out.is_empty()) {
        first.push(column("left out", &|group| ids(&group.left_out)));
    }
    let other =
        |it: &Metric| column(&format!("?{} ± sd", it.name), &|group| mean(group, &it.name));
    // Test scores have a table of their own.
    let rest: Vec<Column> = shown_metrics(comparison)
        .skip(1)
        .filter(|it| it.source != MetricSource::EvalJob)
        .map(other)
        .collect();
    let values: Vec<_> = groups.iter().map(|group| &group.values).collect();
    fitted(style, &first, &values, &rest).0
}

/// Returns a table with a column for each key between `first` and `rest`, and the omitted columns.
/// If even short keys do not fit, all keys share the last column, which wraps.
fn fitted(
    style: Style,
    first: &[Column],
    values: &[&Map<String, Value>],
    rest: &[Column],
) -> (String, Vec<String>) {
    let texts = |key: &String| {
        let whole = values.iter().map(|row| row.get(key).map(value_text).unwrap_or_default());
        (sanitize_line(key), ends_apart(&Vec::from_iter(whole), VALUE_CHARS_MAX))
    };
    let keys = Vec::from_iter(values.iter().take(1).flat_map(|row| row.keys()).map(texts));
    let column = |(key, texts): &(String, Vec<String>)| -> Column {
        (format!("={key}"), texts.iter().map(Field::from).collect())
    };
    let mut table =
        table_of(style, &[first, &Vec::from_iter(keys.iter().map(column)), rest].concat());
    if !table.fits() && !keys.is_empty() {
        let pairs = |row: usize| {
            let pairs = keys.iter().map(|(key, texts)| format!("{key}={}", texts[row]));
            Field::from(Vec::from_iter(pairs).join(" "))
        };
        let keys = [("keys".to_owned(), (0..values.len()).map(pairs).collect())];
        table = table_of(style, &[first, rest, &keys].concat());
    }
    (table.text("no jobs"), table.omitted())
}

fn table_of(style: Style, columns: &[Column]) -> Table {
    let headings: Vec<&str> = columns.iter().map(|(heading, _)| heading.as_str()).collect();
    let mut table = Table::new(style, &headings);
    for index in 0..columns[0].1.len() {
        table.row_of(columns.iter().map(|(_, cells)| cells[index].clone()).collect());
    }
    table
}

/// Returns whether a held-out value was measured before the step of the job's weights.
fn is_earlier(row: &Row, metric: &Metric) -> bool {
    let is_earlier = row.metrics.get(&metric.name).is_some_and(|it| it.step < row.result_step);
    is_earlier && metric.source == MetricSource::HeldOut
}

fn value(row: &Row, metric: &Metric) -> String {
    let mark = if is_earlier(row, metric) { "*" } else { "" };
    row.metrics.get(&metric.name).map_or(MISSING.to_owned(), |it| format!("{mark}{:.4}", it.value))
}

fn best(row: &Row, metric: &str) -> String {
    let best = row.metrics.get(metric).and_then(|it| it.best.zip(it.best_step));
    best.map_or(MISSING.to_owned(), |(value, step)| format!("{value:.4}@{step}"))
}

fn aliases(row: &Row) -> String {
    if row.aliases.is_empty() { MISSING.to_owned() } else { row.alias_list() }
}

fn status(row: &Row) -> Field {
    match row.phase.filter(|_| row.status != "stopped") {
        Some(phase) => Field::new(sanitize_line(&row.status), phase_colour(phase)),
        None => Field::new(sanitize_line(&row.status), Colour::Waiting),
    }
}

/// Returns the hours of a job. They are marked if it ran on a CPU, unless all did.
fn hours(row: &Row, on_cpus: bool) -> String {
    let Some(hours) = row.gpu_hours else { return MISSING.to_owned() };
    let mark = if row.device == Some(Device::Cpu) && !on_cpus { "CPU " } else { "" };
    let digits = if hours < 0.1 { 4 } else { 2 };
    format!("{mark}{hours:.digits$}")
}

fn steps(row: &Row) -> String {
    match (row.steps, row.steps_total) {
        (Some(done), Some(total)) if done != total => format!("{done}/{total}"),
        (Some(done), _) => done.to_string(),
        (None, _) => MISSING.to_owned(),
    }
}

/// Returns whether all jobs that have started ran on CPUs.
fn is_on_cpus(comparison: &Comparison) -> bool {
    let mut devices = comparison.jobs.iter().filter_map(|row| row.device).peekable();
    devices.peek().is_some() && devices.all(|device| device == Device::Cpu)
}

/// Returns the note that says in which direction the ranking metric improves.
fn direction(metric: &str, goal: SweepGoal) -> String {
    format!("{metric}: {} is better", if goal == SweepGoal::Maximize { "higher" } else { "lower" })
}

fn notes(comparison: &Comparison, omitted: &[String]) -> Vec<String> {
    let Comparison { metrics, jobs, groups, keys, has_versions, .. } = comparison;
    let mut notes = Vec::new();
    let mut note = |applies: bool, text: &str| notes.extend(applies.then(|| text.to_owned()));
    note(comparison.is_ranked(), &direction(&comparison.metric, comparison.goal));
    note(
        !has_versions && jobs.len() > 1 && keys.is_empty(),
        "the recipes and their files do not differ in anything that has an effect",
    );
    note(
        jobs.iter().any(|row| metrics.iter().any(|metric| is_earlier(row, metric))),
        "* measured at an earlier step than that of the job's weights",
    );
    note(
        groups.iter().any(|group| !group.left_out.is_empty()),
        "a mean has only the newest complete job of each seed",
    );
    note(groups.len() > GROUPS_MAX, "`--output json` and `--csv` have more groups of seeds");
    note(
        !has_versions && jobs.iter().any(|row| row.device == Some(Device::Cpu)),
        "a CPU stood in for a GPU",
    );
    let names = omitted.join(", ").to_lowercase();
    note(!omitted.is_empty(), &format!("too narrow for {names}; `--csv` has every column"));
    notes
}

pub(super) const JSON_SECTIONS: &[Section] = &[
    Section::of::<ComparisonJson<'_>>("## Comparisons"),
    Section::of::<ModelsJson<'_>>("### Comparisons with versions"),
];

/// `compare` prints one object.
#[derive(Serialize, JsonSchema)]
struct ComparisonJson<'a> {
    /// `metric`, `goal`: The ranking metric, and `minimize` or `maximize`. Both are `null` if no metric
    /// is comparable, and the jobs are then in the order of their numbers.
    metric: Option<&'a str>,
    #[schemars(with = "Value")]
    goal: Option<SweepGoal>,
    /// The recipe keys that differ.
    keys: &'a [String],
    /// `metrics.name`, `metrics.goal`, `metrics.source`: Each metric, whose source is `held_out`,
    /// `eval_job` or `training`.
    #[schemars(with = "Value")]
    metrics: &'a [Metric],
    /// `jobs.id`, `jobs.name`, `jobs.user`, `jobs.phase`, `jobs.device`, `jobs.tags`, `jobs.note`:
    /// [The jobs](#jobs), best first.
    ///
    /// `jobs.status`, `jobs.complete`: The phase or `stopped`, and whether the job has trained to its
    /// end.
    ///
    /// `jobs.steps`, `jobs.steps_total`, `jobs.result_step`, `jobs.gpu_hours`: Its completed and
    /// planned steps, the step of its result, and its time on a GPU.
    ///
    /// `jobs.values`: The values of `keys` with their types, and `null` for one that is not set.
    ///
    /// `jobs.metrics.NAME.value`, `jobs.metrics.NAME.step`, `jobs.metrics.NAME.best`,
    /// `jobs.metrics.NAME.best_step`: For each measured metric, its value and its best value, each
    /// with its step.
    ///
    /// `jobs.metrics.NAME.mark`: If there is one, the reason not to take a test score as it is.
    #[schemars(with = "Value")]
    jobs: Vec<&'a Row>,
    /// `groups.values`, `groups.jobs`, `groups.left_out`: Each group of jobs that differ only by
    /// `seed`, with the jobs in its means and the others.
    ///
    /// `groups.metrics.NAME.n`, `groups.metrics.NAME.mean`, `groups.metrics.NAME.std`: For each metric,
    /// the number of seeds, the mean and the standard deviation.
    #[schemars(with = "Value")]
    groups: &'a [SeedGroup],
    /// `study.keys`, `study.columns`: For the short table, the keys in which configurations differ, and
    /// its scores, the main one first.
    ///
    /// `study.configurations.values`, `study.configurations.jobs`: Each group of seeds, and each other
    /// complete job.
    ///
    /// `study.configurations.scores.NAME.n`, `study.configurations.scores.NAME.mean`,
    /// `study.configurations.scores.NAME.std`: Its statistics, as in `groups`.
    ///
    /// `study.baselines.name`, `study.baselines.values`, `study.baselines.evaluation`,
    /// `study.baselines.scores`: Each base or trivial answer, with the model and prompt keys of a base,
    /// the job that measured it, and its scores.
    ///
    /// `study.configurations.marks`, `study.baselines.marks`: If there are any, the reasons not to take those scores as they are.
    ///
    /// `study.tests.configurations`, `study.tests.column`, `study.tests.change`, `study.tests.p_value`,
    /// `study.tests.within_noise`, `study.tests.text`: Welch's t-test over seeds of the best
    /// configuration against another, both by their index.
    #[schemars(with = "Value")]
    study: &'a Study,
    /// The jobs that were left out, and the reasons why values are missing or not comparable.
    warnings: &'a [String],
    #[serde(flatten)]
    #[schemars(skip)]
    with_versions: Option<ModelsJson<'a>>,
}

/// If an argument is a registered model, that object also has `models`. It then has no recipe keys,
/// groups or configurations, and without any score `metric` and `goal` are `null`.
#[derive(Serialize, JsonSchema)]
struct ModelsJson<'a> {
    models: Vec<ModelJson<'a>>,
}

#[derive(Serialize, JsonSchema)]
struct ModelJson<'a> {
    /// Each version as `model:NAME@2`, and each job as `job:7`, best first.
    reference: String,
    /// `aliases`, `from`: The aliases and the origin of a version, or the name of a job.
    #[schemars(with = "Value")]
    aliases: &'a [Alias],
    from: &'a str,
    /// `scores.NAME`: Its value of each metric that was measured.
    scores: BTreeMap<&'a str, f64>,
}

impl<'a> ModelJson<'a> {
    fn of(row: &'a Row) -> Self {
        Self {
            reference: row.of.to_string(),
            aliases: &row.aliases,
            from: &row.name,
            scores: row.metrics.iter().map(|(name, it)| (name.as_str(), it.value)).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use fleetune_scheduler::compare::Contestant;
    use fleetune_shared::registry::VersionId;
    use serde_json::json;

    use super::*;

    fn comparison(values: &Value) -> Comparison {
        let row = |id: u64, status: &str, value: f64, steps: u64| {
            json!({"id": id, "name": "tone", "user": "", "phase": "succeeded", "status": status,
                "complete": true, "steps": steps, "steps_total": 120, "result_step": steps,
                "gpu_hours": 1.5, "device": if id == 1 { "cpu" } else { "cuda" }, "values": values,
                "metrics": {"eval_loss": {"value": value, "step": steps / 20 * 20, "best": 1.0,
                    "best_step": 40}}})
        };
        let metric = json!({"name": "eval_loss", "goal": "minimize", "source": "held_out"});
        let keys: Vec<_> = values.as_object().unwrap().keys().collect();
        let jobs = [row(2, "stopped", 1.25, 45), row(1, "succeeded", 1.5, 120)];
        serde_json::from_value(json!({"metric": "eval_loss", "goal": "minimize", "keys": keys,
            "metrics": [metric], "jobs": jobs, "groups": [], "warnings": []}))
        .unwrap()
    }

    fn table(values: &Value, style: Style) -> String {
        let comparison = &comparison(values);
        ComparisonReport { comparison, study: &Study::of(comparison, &[], &[]) }.table(style)
    }

    #[test]
    fn a_terminal_gets_only_the_means_if_they_have_all_jobs() {
        let mut comparison = comparison(&json!({"seed": 1}));
        for (jobs, first_word, lines) in [(json!([1, 2]), "SEEDS", 5), (json!([1]), "JOB", 10)] {
            let metrics = json!({"eval_loss": {"n": 2, "mean": 1.375, "std": 0.25}});
            let group = json!({"values": {}, "jobs": jobs, "left_out": [], "metrics": metrics});
            comparison.groups = vec![serde_json::from_value(group).unwrap()];
            let study = &Study::of(&comparison, &[], &[]);
            let text = ComparisonReport { comparison: &comparison, study }.brief(Style::PLAIN);
            assert!(text.starts_with(first_word) && text.contains("1.3750 ± 0.2500"), "{text}");
            assert_eq!(text.lines().count(), lines, "{text}");
        }
    }

    #[test]
    fn a_version_is_a_model_and_no_job() {
        let mut comparison = comparison(&json!({}));
        let version = VersionId { name: "m".parse().unwrap(), number: 3 };
        (comparison.has_versions, comparison.jobs[0].of) = (true, Contestant::Version(version));
        let study = &Study::of(&comparison, &[], &[]);
        let report = ComparisonReport { comparison: &comparison, study };
        assert_eq!(report.quiet(), "model:m@3\njob:1");
        let text = report.table(Style::PLAIN);
        let headings = Vec::from_iter(text.lines().next().unwrap().split_whitespace());
        assert_eq!(headings, ["MODEL", "ALIASES", "EVAL_LOSS", "FROM"]);
        let found = report.json();
        let scores = json!({"eval_loss": 1.25});
        let first =
            json!({"reference": "model:m@3", "aliases": [], "from": "tone", "scores": scores});
        assert_eq!((&found["models"][0], &found["jobs"][0]["id"]), (&first, &json!(1)));
    }

    #[test]
    fn the_metrics_and_not_the_shown_rows_tell_whether_versions_are_ranked() {
        let mut comparison = comparison(&json!({}));
        comparison.has_versions = true;
        comparison.jobs.iter_mut().for_each(|row| row.metrics.clear());
        for metric in [json!("eval_loss"), Value::Null] {
            let study = &Study::of(&comparison, &[], &[]);
            let report = ComparisonReport { comparison: &comparison, study };
            let text = report.table(Style::PLAIN).to_lowercase();
            assert_eq!(report.json()["metric"], metric);
            assert_eq!(text.contains("eval_loss"), metric.is_string(), "{text}");
            comparison.metrics.clear();
        }
    }

    #[test]
    fn long_values_keep_the_part_that_differs() {
        let mut comparison = comparison(&json!({"system_prompt": ""}));
        for (row, mood) in comparison.jobs.iter_mut().zip(["kind", "rude"]) {
            row.values["system_prompt"] =
                json!(format!("Be a {mood} helper, and answer in very few words."));
        }
        let (text, _) = jobs(&comparison, Style::PLAIN);
        assert!(text.contains("Be a kind") && text.contains("Be a rude"), "{text}");
    }

    #[test]
    fn long_values_keep_their_end_if_they_differ_there() {
        let mut comparison = comparison(&json!({"system_prompt": ""}));
        for (row, word) in comparison.jobs.iter_mut().zip(["Yes", "No!"]) {
            row.values["system_prompt"] =
                json!(format!("{word} is all that you ever answer: {word}"));
        }
        let (text, _) = jobs(&comparison, Style::PLAIN);
        assert!(text.contains("…l that you ever answer: Yes"), "{text}");
    }

    #[test]
    fn every_key_is_visible_at_80_columns() {
        let style = Style { colour: false, width: Some(80) };
        let few = table(&json!({"learning_rate": 0.000_316_227, "r": 8}), style);
        let words: Vec<_> = few.lines().nth(1).unwrap().split_whitespace().collect();
        assert_eq!(
            words,
            ["2", "stopped", "*1.2500", "1.0000@40", "45/120", "1.50", "3.162e-4", "8"]
        );
        assert!(few.contains("CPU 1.50"), "{few}");
        assert!(table(&json!({"adam_beta1": 0.8}), style).contains("ADAM_BETA1"));

        let many = json!({"learning_rate": 0.01, "lr_scheduler_type": "cosine", "optim": "\u{1b}"});
        let many = table(&many, style);
        let words = Vec::from_iter(many.lines().nth(1).unwrap().split_whitespace());
        assert!(words.ends_with(&["0.01", "cosine", "\\u{1b}"]), "{many}");
        assert!(many.lines().all(|line| line.chars().count() <= 80), "{many}");

        let keys = (0..12).map(|n| (format!("key{n}"), json!(n)));
        let too_many = table(&Value::Object(keys.collect()), style);
        assert!((0..12).all(|n| too_many.contains(&format!("key{n}={n}"))), "{too_many}");
        assert!(too_many.lines().all(|line| line.chars().count() <= 80), "{too_many}");
    }
}
