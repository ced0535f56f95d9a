//! Metrics of the evaluated models, as they are shown.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Seek};

use fleetune_analysis::contrast::Contrast;
use fleetune_analysis::score::{Score, Summary};
use fleetune_analysis::selection::RowOrder;
use fleetune_analysis::{Answers, Difference, Filter, Page, Verdict};
use fleetune_scheduler::compare::direction::Directions;
use fleetune_shared::main_score::MainScore;
use fleetune_shared::recipe::settings::scorer::{HasScorers, Scorer};
use fleetune_shared::tool_use::is_tool_metric;
use fleetune_shared::trained_rows::TrainedRows;
use fleetune_train::tasks::{EvalOptions, TaskSet};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Map, Value};

use super::scorers::ScoredTraining;
use super::stored::{BASE, leading_score, summary_led_by};
use crate::Failure;
use crate::output::{ErrorAnalysis, Mode, Output, Show, Style, Table, sanitize_line, to_json};

/// Numbers of wrong answers and of classes that are shown for each model.
const WRONG_ANSWERS: usize = 5;
const CLASSES: usize = 12;

pub(super) struct Evaluated {
    /// Models that the user named.
    pub(super) results: Vec<Measured>,
    /// Their base, unless it is among them. It has no entry of its own in the output for scripts.
    pub(super) base: Option<Measured>,
    /// Metrics that quiet output passes over.
    secondary: Vec<&'static str>,
    scorers: Vec<Scorer>,
    /// Quiet output passes over the scorers of an earlier one.
    training: ScoredTraining,
    /// Name in tables of a whole model that is measured alone. Scripts know it as [`BASE`].
    pub(super) whole_model: Option<String>,
    /// Format to which the base was quantised as it loaded.
    pub(super) quantization: Option<String>,
    /// Rows of the file that the models were trained on, if it has any.
    pub(super) trained_rows: Option<TrainedRows>,
}

pub(super) struct Measured {
    pub(super) adapter: String,
    rows: usize,
    values: Vec<(String, f64)>,
    answers: Answers,
    wrong: Page,
    directions: Directions,
    /// JSON lines of the answers, which may exceed the memory.
    lines: File,
}

/// `eval` prints a list with an object for each named model, which has its [metrics](metrics.md) by
/// name and these keys.
#[derive(Default, Serialize, JsonSchema)]
pub(crate) struct ModelJson<'a> {
    /// `adapter`, `rows`: The model's name, and the number of measured rows.
    pub(super) adapter: &'a str,
    pub(super) rows: Option<u64>,
    /// The number of further rows that are left out because they were trained on; absent if there
    /// are none, and with `--sweep` or a range.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) trained_rows: Option<usize>,
    #[serde(flatten)]
    pub(super) of_job: Option<OfJob<'a>>,
    #[serde(flatten)]
    pub(super) metrics: Map<String, Value>,
    /// [Its error analysis](#error-analysis).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) analysis: Option<Summary>,
    /// The format to which the base was quantised as it loaded, such as `nf4`; absent if it was
    /// not.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) quantization: Option<&'a str>,
    #[serde(flatten)]
    pub(super) against_base: Option<AgainstBase>,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct OfJob<'a> {
    /// `job`, `sweep_keys`, `evaluation`, `phase`: With `--sweep` or a range, the evaluated job and
    /// its values, and the job of its evaluation with its phase. They replace `analysis`,
    /// `quantization`, `base`, `difference` and `contrasts`.
    pub(super) job: u64,
    pub(super) sweep_keys: &'a BTreeMap<String, String>,
    pub(super) evaluation: u64,
    pub(super) phase: &'a str,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct AgainstBase {
    /// `base`, `difference`: For an adapter, such an object for its base, and
    /// [the difference](#difference-between-two-models) from it.
    base: Value,
    difference: Option<Difference>,
    /// For an adapter, [the tests](#test-of-a-score) against its base.
    contrasts: Vec<Contrast>,
}

fn from_start(mut file: &File) -> io::Result<BufReader<&File>> {
    file.rewind()?;
    Ok(BufReader::new(file))
}

/// Returns the main score if a scorer or a reward gives it. It then chooses the rows that are shown.
fn ranking<'a>(answers: &'a Answers, main: Option<&MainScore>) -> Option<Score<'a>> {
    leading_score(answers, None, main).filter(|it| !it.is_of_verdicts())
}

impl Measured {
    /// Analyses the `lines` of a model's answers.
    pub(super) fn new(
        adapter: &str,
        rows: usize,
        values: Vec<(String, f64)>,
        lines: File,
        directions: &Directions,
        main: Option<&MainScore>,
    ) -> Result<Self, Failure> {
        let damaged = |why: io::Error| Failure::new("io", format!("answers of {adapter}: {why}"));
        let answers = from_start(&lines).and_then(|it| Answers::read(it, None)).map_err(damaged)?;
        let wrong = match ranking(&answers, main) {
            Some(score) => {
                let is_higher_better = directions.is_higher_better(&score);
                score.select(&Filter::default(), RowOrder::Worst, is_higher_better, None)
            }
            None => answers.select(&Verdict::Wrong.into(), None),
        };
        let wrong = wrong.part(0, WRONG_ANSWERS, usize::MAX);
        let wrong = from_start(&lines).and_then(|it| wrong.read(it, None)).map_err(damaged)?;
        Ok(Self {
            adapter: adapter.into(),
            rows,
            values,
            answers,
            wrong,
            directions: directions.clone(),
            lines,
        })
    }

    pub(super) fn lines(&self) -> io::Result<impl BufRead> {
        from_start(&self.lines)
    }

    pub(super) fn has_answers(&self) -> bool {
        self.answers.analysis().rows > 0
    }

    fn get(&self, metric: &str) -> Option<f64> {
        self.values.iter().find(|(name, _)| name == metric).map(|(_, value)| *value)
    }

    fn has_scores(&self) -> bool {
        Score::main(&self.answers, None).is_some()
    }

    fn contrasts(&self, base: &Self, main: Option<&MainScore>) -> Vec<Contrast> {
        let main = leading_score(&self.answers, Some(&base.answers), main);
        main.map_or_else(Vec::new, |it| Contrast::usual(&self.answers, &base.answers, it.name()))
    }

    fn json(&self) -> ModelJson<'_> {
        ModelJson {
            adapter: &self.adapter,
            rows: Some(self.rows as u64),
            metrics: self
                .values
                .iter()
                .map(|(name, value)| (name.clone(), Value::from(*value)))
                .collect(),
            analysis: self.has_scores().then(|| Summary::of(&self.answers)),
            ..ModelJson::default()
        }
    }
}

impl Evaluated {
    pub(super) fn new(tasks: &TaskSet, options: &EvalOptions, training: ScoredTraining) -> Self {
        let scorers = options.eval_scorers().to_vec();
        let mut secondary = tasks.secondary_metrics();
        secondary.retain(|name| training.is_earlier || scorers.iter().all(|own| own.name != *name));
        Self {
            results: Vec::new(),
            base: None,
            secondary,
            scorers,
            training,
            whole_model: None,
            quantization: None,
            trained_rows: None,
        }
    }

    /// Prints the results, and the `source` that keeps their answers.
    pub(super) fn show(&self, source: Option<String>, output: &Output) -> Result<(), Failure> {
        output.show(self)?;
        if let Some(source) = source {
            let gap = if output.mode == Mode::Table { "\n" } else { "" };
            let source = sanitize_line(&shell_words::quote(&source));
            output.note(&format!("{gap}the answers are kept: `fleetune answers {source}`"));
        }
        Ok(())
    }

    fn all(&self) -> impl Iterator<Item = &Measured> {
        self.base.iter().chain(&self.results)
    }

    fn name_of<'a>(&'a self, result: &'a Measured) -> &'a str {
        self.whole_model.as_deref().unwrap_or(&result.adapter)
    }

    fn base_of(&self, result: &Measured) -> Option<&Measured> {
        self.all().find(|it| it.adapter == BASE && result.adapter != BASE)
    }

    fn errors_of(&self, result: &Measured) -> ErrorAnalysis {
        let base = self.base_of(result);
        let main = self.training.main.as_ref();
        let listed_by = ranking(&result.answers, main);
        let heading =
            |score| ErrorAnalysis::heading_by(&score, RowOrder::Worst, &result.directions);
        ErrorAnalysis {
            name: self.name_of(result).into(),
            analysis: summary_led_by(&result.answers, main),
            base: base.map(|base| summary_led_by(&base.answers, main)),
            against: BASE.into(),
            other: None,
            difference: base.and_then(|base| result.answers.difference(&base.answers, None)),
            contrasts: base.map_or_else(Vec::new, |base| result.contrasts(base, main)),
            listed_by: listed_by.map(|it| it.name().into()),
            page: result.wrong.clone(),
            listed: listed_by.map_or_else(|| "wrong answers".into(), heading),
            classes_max: CLASSES,
        }
    }

    /// Returns the scores of all models, which differ if they read the rows differently. Those of
    /// `first` lead.
    fn metrics(&self, first: &[Scorer]) -> Vec<&str> {
        let mut names = Vec::new();
        for (name, _) in self.results.iter().flat_map(|result| &result.values) {
            if !names.contains(&name.as_str()) && !is_tool_metric(name) {
                names.push(name.as_str());
            }
        }
        names
            .sort_by_key(|name| first.iter().position(|it| it.name == *name).unwrap_or(usize::MAX));
        names
    }
}

impl Evaluated {
    /// Returns the table of all metrics, and the text that `describe` makes of each model's answers.
    fn text(&self, style: Style, describe: fn(&ErrorAnalysis, Style) -> String) -> String {
        let mut names = self.metrics(&self.scorers);
        let main = MainScore::of_evaluation(self.training.main.as_ref(), &self.scorers, &names);
        names.sort_by_key(|name| MainScore::place(main.as_ref(), name));
        let headings: Vec<String> =
            names.iter().map(|name| format!(">{}", sanitize_line(name))).collect();
        let columns = std::iter::once("model").chain(headings.iter().map(String::as_str));
        let mut table = Table::new(style, &columns.collect::<Vec<_>>());
        for result in self.all() {
            let cell = |name| result.get(name).map_or_else(|| "–".into(), |it| format!("{it:.4}"));
            let cells = names.iter().map(|name| cell(name).into());
            let mut name = sanitize_line(self.name_of(result));
            name.extend(result.answers.spoiled_rows().mark().map(|mark| format!(" ({mark})")));
            table.row_of(std::iter::once(name.into()).chain(cells).collect());
        }
        let mut rows = Vec::from_iter(self.results.iter().map(|result| result.rows.to_string()));
        rows.dedup();
        let rows = rows.join(" and ");
        let noun = if rows == "1" { "row" } else { "rows" };
        let storage = self.quantization.as_deref().map(sanitize_line);
        let storage = storage.map(|it| format!(", on a base in {it}")).unwrap_or_default();
        let left_out = self.trained_rows.as_ref().map(TrainedRows::mark);
        let left_out = left_out.map(|it| format!(", {it}")).unwrap_or_default();
        let metrics =
            format!("{}\n{rows} {noun}{left_out}{storage}", table.text("nothing measured"));
        let is_shown =
            |it: &&Measured| it.has_scores() && (it.adapter != BASE || self.results.len() == 1);
        let errors =
            self.results.iter().filter(is_shown).map(|it| describe(&self.errors_of(it), style));
        Vec::from_iter(std::iter::once(metrics).chain(errors)).join("\n\n")
    }
}

impl Show for Evaluated {
    fn table(&self, style: Style) -> String {
        self.text(style, ErrorAnalysis::table)
    }

    /// Leaves the classes and the wrong answers to `fleetune answers`.
    fn brief(&self, style: Style) -> String {
        self.text(style, ErrorAnalysis::totals)
    }

    fn json(&self) -> Value {
        let one = |result: &Measured| {
            let against_base = self.base_of(result).map(|base| AgainstBase {
                base: to_json(&base.json()),
                difference: result.answers.difference(&base.answers, None),
                contrasts: result.contrasts(base, None),
            });
            let quantization = self.quantization.as_deref();
            let trained_rows = self.trained_rows.as_ref().and_then(TrainedRows::left_out);
            to_json(&ModelJson { trained_rows, quantization, against_base, ..result.json() })
        };
        self.results.iter().map(one).collect()
    }

    /// Keeps the choice that scripts rely on, which for training rows is the loss.
    fn quiet(&self) -> String {
        let rank = |name: &&str| (*name != "reward", self.secondary.contains(name));
        let (own, earlier): (&[Scorer], &[Scorer]) =
            if self.training.is_earlier { (&[], &self.scorers) } else { (&self.scorers, &[]) };
        let mut names = self.metrics(own);
        names.retain(|name| earlier.iter().all(|it| it.name != *name || it.text_score().is_none()));
        let metric = names.into_iter().min_by_key(rank).unwrap_or_default();
        let value = |it: &Measured| it.get(metric).map(|it| it.to_string()).unwrap_or_default();
        self.results.iter().map(value).collect::<Vec<_>>().join("\n")
    }
}
