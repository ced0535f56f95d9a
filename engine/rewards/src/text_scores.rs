//! Scorers that compare a reply with references. This module finds the references of a row, and
//! `fleetune_analysis` computes the scores.

use fleetune_analysis::scores::{BleuTokenizer, Rouge, RowScore, TextMetric};
use fleetune_spec::labels::{Label, LabelSet};
use fleetune_spec::recipe::settings::text_score::{RougeUnit, TextMeasure, TextScore};
use fleetune_spec::{BasicError, RewardRequest};
use serde_json::{Map, Value};

use crate::builtins::columns::{self, named_cell};
use crate::score::failure;

/// Most bytes of a text in ROUGE-L and ROUGE-Lsum, whose time grows with the product of two lengths.
/// A longer reference is refused, and a longer reply is scored on its start.
pub const LCS_BYTES_MAX: usize = 64 << 10;

/// Right answers of a row, which a reply is compared with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum References {
    /// At least one text. Each is a right answer.
    Texts(Vec<String>),
    /// The labels of `label_f1`.
    Labels(LabelSet),
}

impl References {
    /// Returns those that `score` has in a row; `None` if their cell is absent or blank. `expected`
    /// is the cell with the row's expected reply, or null.
    ///
    /// # Errors
    /// A message if no reply can be scored against them.
    pub fn of(
        score: &TextScore,
        columns: &Map<String, Value>,
        expected: &Value,
    ) -> Result<Option<Self>, String> {
        let (cell, name) = match &score.column {
            Some(column) => {
                (named_cell(columns, column).unwrap_or_default(), format!("the column `{column}`"))
            }
            None => (expected.clone(), "the expected reply".to_owned()),
        };
        let texts = match score.measure {
            TextMeasure::LabelF1 => {
                let set = LabelSet::of_cell(&cell, None).map_err(|why| format!("{name} {why}"))?;
                return Ok(set.map(Self::Labels));
            }
            TextMeasure::JsonFields if is_json_value(&cell) => vec![cell.to_string()],
            _ => columns::texts_in(cell).ok_or_else(|| {
                format!(
                    "{name} has nested values, expected texts or numbers; name one as \
                     `column: NAME.KEY`, or score with `json_fields`"
                )
            })?,
        };
        let longest = texts.iter().map(String::len).max().unwrap_or(0);
        if longest > bytes_max(score.measure) {
            return Err(format!(
                "{name} has {longest} bytes, expected at most {LCS_BYTES_MAX}; shorten it, or \
                 score with `rouge1`, `rouge2` or `chrf`"
            ));
        }
        Ok(if texts.is_empty() { None } else { Some(Self::Texts(texts)) })
    }

    /// Returns the right answers, or the labels.
    #[must_use]
    pub fn texts(&self) -> Vec<&str> {
        match self {
            Self::Texts(texts) => texts.iter().map(String::as_str).collect(),
            Self::Labels(set) => names(set),
        }
    }

    /// Scores a reply by the `measure` that they were read for.
    ///
    /// # Errors
    /// A message if a reference of `json_fields` is not JSON. No reply causes one.
    pub fn score(&self, measure: TextMeasure, reply: &str) -> Result<RowScore, String> {
        let texts = match self {
            Self::Texts(texts) => texts,
            Self::Labels(expected) => {
                let answered = LabelSet::of_reply(reply);
                return Ok(RowScore::of_labels(&names(&answered), &names(expected)));
            }
        };
        let takes_labels = matches!(measure, TextMeasure::NormalizedMatch | TextMeasure::TokenF1);
        if takes_labels && texts.iter().any(|text| Label::of(text) == Label::of(reply)) {
            return Ok(RowScore { value: 1.0, counts: None });
        }
        let metric = metric_of(measure)?;
        metric.score(start_of(reply, bytes_max(measure)), texts).map_err(|why| why.to_string())
    }
}

/// Scores the reply of each answer, or gives `None` where its row has no reference.
///
/// # Errors
/// [`BasicError::Input`] with `title` if no row has the column, or a reference is unusable.
pub fn text_scores(
    title: &str,
    score: &TextScore,
    input: &RewardRequest,
) -> Result<Vec<Option<RowScore>>, BasicError> {
    let mut scores = Vec::new();
    for (answer, references) in input.answers.iter().zip(references_of(title, score, input)?) {
        let scored = references.map(|it| it.score(score.measure, answer.reply()));
        scores.push(scored.transpose().map_err(|cause| failure(title, cause))?);
    }
    Ok(scores)
}

/// Returns the references of each answer.
///
/// # Errors
/// As [`text_scores`].
pub fn references_of(
    title: &str,
    score: &TextScore,
    input: &RewardRequest,
) -> Result<Vec<Option<References>>, BasicError> {
    let answers = &input.answers;
    let failed = |cause: String| failure(title, cause);
    if let Some(column) = &score.column {
        columns::require(answers, column).map_err(failed)?;
    }
    let rows = answers.iter().enumerate();
    rows.map(|(at, it)| References::of(score, &it.columns, input.expected_at(at)).map_err(failed))
        .collect()
}

/// Returns whether a cell is itself the reference of `json_fields`. A list holds alternatives only
/// if each item is the text of a JSON object or list.
fn is_json_value(cell: &Value) -> bool {
    let is_json_text = |item: &Value| {
        let parsed = item.as_str().and_then(|text| serde_json::from_str::<Value>(text).ok());
        parsed.is_some_and(|value| value.is_object() || value.is_array())
    };
    match cell {
        Value::Array(items) => items.is_empty() || !items.iter().all(is_json_text),
        other => other.is_object(),
    }
}

fn metric_of(measure: TextMeasure) -> Result<TextMetric, String> {
    Ok(match measure {
        TextMeasure::NormalizedMatch => TextMetric::NormalizedMatch,
        TextMeasure::TokenF1 => TextMetric::TokenF1,
        TextMeasure::Rouge { unit, use_stemmer } => {
            let variant = match unit {
                RougeUnit::Unigrams => Rouge::Unigrams,
                RougeUnit::Bigrams => Rouge::Bigrams,
                RougeUnit::Lcs => Rouge::Lcs,
                RougeUnit::SummaryLcs => Rouge::SummaryLcs,
            };
            TextMetric::Rouge { variant, use_stemmer }
        }
        TextMeasure::Chrf { word_order } => TextMetric::Chrf { word_order },
        TextMeasure::Bleu { tokenize: None } => TextMetric::Bleu(BleuTokenizer::default()),
        TextMeasure::Bleu { tokenize: Some(name) } => {
            let tokenizer = serde_json::from_value(Value::from(name));
            TextMetric::Bleu(tokenizer.map_err(|why| format!("`tokenize`: {why}"))?)
        }
        TextMeasure::JsonFields => TextMetric::JsonFields,
        TextMeasure::Similarity => return Err("`similarity` needs its encoder".into()),
        TextMeasure::LabelF1 => return Err("`label_f1` compares labels, not texts".into()),
    })
}

fn bytes_max(measure: TextMeasure) -> usize {
    match measure {
        TextMeasure::Rouge { unit: RougeUnit::Lcs | RougeUnit::SummaryLcs, .. } => LCS_BYTES_MAX,
        _ => usize::MAX,
    }
}

/// Returns the whole characters among the first `bytes`.
fn start_of(text: &str, bytes: usize) -> &str {
    (0..=bytes.min(text.len())).rev().find_map(|end| text.get(..end)).unwrap_or_default()
}

fn names(set: &LabelSet) -> Vec<&str> {
    set.labels().iter().map(Label::as_str).collect()
}
