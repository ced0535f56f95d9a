//! Any score of a model's answers, with its value for each row and its interval.

use schemars::JsonSchema;
use serde::Serialize;

use crate::answers::{Analysis, Answers, Metric, Row};
use crate::baseline::Baseline;
use crate::columns::Column;
use crate::labels::{Class, MACRO_F1};
use crate::prompts::Prompts;
use crate::resampling::Terms;
use crate::scores::{CountTable, LabelAverages};
use crate::statistics::{Estimate, Share};
use crate::surest::SurestRows;

/// All that is reported of one score.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
pub struct Rating {
    /// Name of the score in `fleetune eval`.
    pub name: String,
    /// Its value and interval.
    #[serde(flatten)]
    pub estimate: Estimate,
    /// Whether it follows from the verdicts of rows, and not from a scorer or reward.
    pub of_verdicts: bool,
    /// Its values for trivial answers.
    pub baselines: Vec<Baseline>,
    /// For `label_f1`, an object with `micro_f1`, `macro_f1`, `samples_f1` and `classes`, as in
    /// `analysis.labels`.
    #[schemars(with = "serde_json::Value")]
    pub label_sets: Option<LabelTable>,
}

/// Scores of sets of labels.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct LabelTable {
    /// Averages over labels and rows.
    #[serde(flatten)]
    pub averages: LabelAverages,
    /// Each expected or answered label, lowest F1 first.
    pub classes: Vec<Class>,
}

/// Analysis of a model's answers, with all their scores.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
pub struct Summary {
    /// The part that counts verdicts.
    #[serde(flatten)]
    pub analysis: Analysis,
    /// All scores, the main one first.
    pub metrics: Vec<Rating>,
    /// Only if the answers have a `probability`: the surest 50, 80 and 95 % of them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub surest: Vec<SurestRows>,
    /// Only if a stop text or the token limit has spoiled some rows, a clause that counts them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mark: Option<String>,
    /// Only if the model had tools, a clause that counts its calls.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tools: Option<String>,
}

impl Summary {
    /// Sums up `answers`, which keep the intervals for later calls.
    pub fn of(answers: &Answers) -> Self {
        let metrics = Score::all(answers).iter().map(Score::rating).collect();
        let (surest, mark) = (answers.surest.clone(), answers.spoiled.mark());
        let tools = answers.tools.means().map(|it| it.to_string());
        Self { analysis: answers.analysis().clone(), metrics, surest, mark, tools }
    }
}

/// Error for a name that is no score of some answers.
#[derive(Debug, thiserror::Error)]
#[error("the answers have no score `{name:.100}`; they have {known}")]
pub struct UnknownScore {
    name: String,
    known: String,
}

/// One score of a model's answers.
#[derive(Clone, Copy, Debug)]
pub struct Score<'a> {
    pub(crate) answers: &'a Answers,
    source: Source<'a>,
    /// Its place among the scores of `answers`.
    index: usize,
}

#[derive(Clone, Copy, Debug)]
enum Source<'a> {
    Column(&'a Column),
    Verdicts(Metric),
    /// Macro F1 of the rows that have a verdict by this metric.
    Classes(Metric),
}

impl<'a> Score<'a> {
    /// Returns the scores of the scorers, of the rewards and of the verdicts. The first is the
    /// main one.
    pub fn all(answers: &'a Answers) -> Vec<Self> {
        let Analysis { scores, labels, metric, .. } = answers.analysis();
        let verdicts = |name: &str| scores.keys().copied().find(|it| it.name() == name);
        // The scorer `exact_match` stands for the verdicts.
        let of_column =
            |it: &'a Column| verdicts(&it.name).map_or(Source::Column(it), Source::Verdicts);
        let is_unlisted = |it: &Metric| answers.columns.iter().all(|own| own.name != it.name());
        let sources = (answers.columns.iter().map(of_column))
            .chain(scores.keys().copied().filter(is_unlisted).map(Source::Verdicts))
            .chain(labels.as_ref().and(*metric).map(Source::Classes));
        sources.enumerate().map(|(index, source)| Self { answers, source, index }).collect()
    }

    /// Returns the main score among those that `other` has too, if it is given.
    pub fn main(answers: &'a Answers, other: Option<&Answers>) -> Option<Self> {
        let is_shared =
            |it: &Self| other.is_none_or(|other| Score::named(other, it.name()).is_ok());
        Self::all(answers).into_iter().find(is_shared)
    }

    /// Finds a score by its name in `fleetune eval`, or by that in training, with `eval_`.
    ///
    /// # Errors
    /// If no row has that score.
    pub fn named(answers: &'a Answers, name: &str) -> Result<Self, UnknownScore> {
        let all = Self::all(answers);
        let find = |name: &str| all.iter().copied().find(|it| it.name() == name);
        find(name).or_else(|| find(name.strip_prefix("eval_")?)).ok_or_else(|| {
            let names = Vec::from_iter(all.iter().map(|it| format!("`{:.100}`", it.name())));
            let known = if names.is_empty() { "none".into() } else { names.join(", ") };
            UnknownScore { name: name.into(), known }
        })
    }

    /// Returns its values for trivial answers.
    pub fn baselines(&self) -> &'a [Baseline] {
        self.answers.baselines.get(self.name()).map_or(&[], Vec::as_slice)
    }

    /// Returns its name in `fleetune eval`.
    pub fn name(&self) -> &'a str {
        match self.source {
            Source::Column(column) => &column.name,
            Source::Verdicts(metric) => metric.name(),
            Source::Classes(_) => MACRO_F1,
        }
    }

    /// Returns whether it follows from the verdicts of rows, and not from a scorer or reward.
    pub fn is_of_verdicts(&self) -> bool {
        !matches!(self.source, Source::Column(_))
    }

    /// Returns its name and, for labels, those of accuracy and macro F1, which can disagree.
    pub fn tested_names(&self) -> Vec<&'a str> {
        let mut names = vec![self.name()];
        if let Analysis { labels: Some(_), metric: Some(metric), .. } = self.answers.analysis() {
            names.extend([metric.name(), MACRO_F1].into_iter().filter(|it| *it != self.name()));
        }
        names
    }

    /// Returns the score of one row, which for macro F1 is its verdict.
    pub(crate) fn value_of(&self, row: &Row) -> Option<f64> {
        match self.source {
            Source::Column(it) => it.lines.binary_search(&row.line).ok().map(|at| it.values[at]),
            Source::Verdicts(metric) | Source::Classes(metric) => {
                row.verdict(metric).map(f64::from)
            }
        }
    }

    /// Returns whether each row scores 0 or 1.
    pub(crate) fn is_binary(&self) -> bool {
        match self.source {
            Source::Column(column) => column.values.iter().all(|it| *it == 0.0 || *it == 1.0),
            Source::Verdicts(_) | Source::Classes(_) => true,
        }
    }

    /// Returns whether it scores some prompt against the references of several rows.
    pub(crate) fn is_joined(&self) -> bool {
        matches!(self.source, Source::Column(column) if column.is_joined)
    }

    /// Returns whether a correction of version 0.8.0 concerns its verdicts, and `other` is from before.
    pub(crate) fn corrects(&self, other: &Score<'_>) -> bool {
        let has = |score: &Score<'_>, value: Option<bool>| {
            score.scored_rows().iter().any(|row| row.is_corrected == value)
        };
        self.is_of_verdicts() && has(self, Some(true)) && has(other, None)
    }

    fn scored_rows(&self) -> Vec<&'a Row> {
        self.answers.rows.iter().filter(|row| self.value_of(row).is_some()).collect()
    }

    /// Divides the scored rows by their prompts.
    pub(crate) fn prompts(&self) -> Prompts {
        Prompts::of(self.scored_rows().into_iter().map(|row| row.prompt))
    }

    /// Returns the score as a share of right rows, if it is one.
    pub(crate) fn share(&self) -> Option<Share> {
        match self.source {
            Source::Column(Column { counts: None, values, .. }) if self.is_binary() => {
                Share::of(values.iter().filter(|it| **it == 1.0).count(), &self.prompts())
            }
            Source::Verdicts(metric) => self.answers.analysis().scores.get(&metric).copied(),
            Source::Column(_) | Source::Classes(_) => None,
        }
    }

    /// Returns its value and interval.
    pub fn estimate(&self) -> Estimate {
        *self.answers.estimates[self.index].get_or_init(|| {
            if let Some(Share { right, rows, value, low, high }) = self.share() {
                let right = Some(right);
                return Estimate { value, rows, right, low: Some(low), high: Some(high) };
            }
            let rows = self.scored_rows();
            let terms = Self::terms(&[(self, &rows)]);
            let (low, high) = terms.and_then(|it| it.interval(&self.prompts())).unzip();
            let value = match self.source {
                Source::Column(column) => column.value(),
                _ => self.answers.analysis().labels.as_ref().map(|it| it.macro_f1),
            };
            Estimate { value: value.unwrap_or_default(), rows: rows.len(), right: None, low, high }
        })
    }

    /// Returns the terms of scored rows, side after side; `None` if the sides are computed in
    /// different ways.
    pub(crate) fn terms(sides: &[(&Score<'_>, &[&Row])]) -> Option<Terms> {
        let mut values = Vec::new();
        let mut counts = CountTable::default();
        let mut classes = Vec::new();
        for (score, rows) in sides {
            match score.source {
                Source::Column(Column { counts: Some(table), lines, .. }) => {
                    let places = rows.iter().filter_map(|it| lines.binary_search(&it.line).ok());
                    counts.copy_rows(table, places).ok()?;
                }
                Source::Classes(metric) => {
                    let judged = |it: &&Row| Some((it.expected, it.answer, it.verdict(metric)?));
                    classes.extend(rows.iter().filter_map(judged));
                }
                _ => values.extend(rows.iter().filter_map(|row| score.value_of(row))),
            }
        }
        match (values.len(), counts.rows(), classes.len()) {
            (_, 0, 0) => Some(Terms::Mean(values)),
            (0, _, 0) => Some(Terms::Counts(counts)),
            (0, 0, _) => Some(Terms::Counts(CountTable::of_classes(&classes))),
            _ => None,
        }
    }

    fn rating(&self) -> Rating {
        Rating {
            name: self.name().into(),
            estimate: self.estimate(),
            of_verdicts: self.is_of_verdicts(),
            baselines: self.baselines().to_vec(),
            label_sets: self.label_table(),
        }
    }

    fn label_table(&self) -> Option<LabelTable> {
        let Source::Column(Column { counts: Some(table), .. }) = self.source else { return None };
        let totals = table.totals(0..table.rows());
        Some(LabelTable { averages: totals.label_averages()?, classes: totals.classes() })
    }
}
