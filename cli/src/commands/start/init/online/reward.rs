//! Choice of the built-in reward that compares a completion with the reply that its row expects.

use std::collections::BTreeSet;

use fleetune_data::sets::preview::ExpectedReply;
use fleetune_rewards::builtins::numeric::{ResultKind, result_kind};
use fleetune_shared::{ModelSpec, Notice};
use serde_json::{Value, json};

use super::super::answer::{Answer, Kind};
use super::super::draft::Draft;
use super::super::labels;
use super::super::table::{Column, Row, Table, is_nearly_all, nested, text_of};
use crate::Failure;

/// Tokens for the steps that lead to a number, and to another result of mathematics.
const NUMBER_TOKENS: u64 = 512;
const MATH_TOKENS: u64 = 1024;
/// Most keys of JSON objects that an instruction lists.
const KEYS_MAX: usize = 20;
const OWN_REWARD: &str = "--set 'rewards=[{python: FILE.py:FUNCTION}]'";

/// Answers that a built-in reward can check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Checkable {
    Numbers,
    Math,
    Labels,
    SetsOfLabels,
    ShortTexts,
    Json,
}

/// Reward for the replies of some rows.
#[derive(Debug)]
pub(super) struct Check<'a> {
    pub(super) answers: Checkable,
    /// Entry of `rewards`, and its comment.
    pub(super) entry: Value,
    pub(super) comment: &'static str,
    /// Number of rows that the reward cannot score.
    unscored: usize,
    replies: Answer<'a>,
}

/// Returns the text of a reply, or the first of its alternatives.
pub(super) fn text_of_reply(expected: &ExpectedReply) -> String {
    let text = match &expected.reply {
        Value::Object(message) => message.get("content"),
        Value::Array(all) => all.first(),
        single => Some(single),
    };
    text.map(|it| text_of(it).into_owned()).unwrap_or_default()
}

/// Returns a table whose only column has the replies. `kind` is that of their column in the file.
pub(super) fn table_of(replies: &[ExpectedReply], kind: Option<&Kind>) -> Table {
    let name = if has_labels(kind) { "label" } else { "answer" };
    let mut table = Table::default();
    for reply in replies {
        table.add(Row::from_iter([(name.to_owned(), text_of_reply(reply).into())]));
    }
    table
}

fn has_labels(kind: Option<&Kind>) -> bool {
    matches!(kind, Some(Kind::Class | Kind::Labels(_)))
}

impl<'a> Check<'a> {
    /// Chooses the reward for `replies`, of which [`table_of`] has made `table`.
    pub(super) fn of(
        table: &'a Table,
        replies: &[ExpectedReply],
        kind: Option<&Kind>,
    ) -> Result<Self, Failure> {
        let filled = table.columns.first().filter(|it| it.cells > 0);
        let Some((column, name)) = filled.zip(replies.iter().find_map(|it| it.column.as_deref()))
        else {
            return Err(Failure::new(
                "input",
                "the rows have no answers that a reward could check",
            )
            .hint(format!("name their column with --answer-column, or add {OWN_REWARD}")));
        };
        let written = Answer::of(column, has_labels(kind));
        // A template has made a text of these cells, which no longer shows their kind.
        let known = kind.filter(|it| has_labels(Some(it)) || matches!(it, Kind::Accepted(_)));
        let kind = known.unwrap_or(&written.kind);
        let texts = replies.iter().map(text_of_reply).filter(|text| !text.is_empty());
        let results = Vec::from_iter(texts.map(|text| result_kind(&text)));
        let Some(answers) = checkable(kind, &results) else {
            return Err(refusal(&written));
        };
        let scored = match answers {
            Checkable::Numbers => count(&results, ResultKind::Number),
            Checkable::Math => results.iter().flatten().count(),
            _ => results.len(),
        };
        let (entry, comment) = entry(answers, kind, name);
        Ok(Self { answers, entry, comment, unscored: replies.len() - scored, replies: written })
    }

    /// Returns a system prompt that asks `model` for replies in the form that the reward reads.
    pub(super) fn instruction(&self, draft: &Draft, model: &ModelSpec) -> Result<String, Failure> {
        Ok(match self.answers {
            Checkable::Numbers => "End your answer with the result as a number.".into(),
            Checkable::Math => r"End your answer with the result in \boxed{}.".into(),
            Checkable::Labels | Checkable::SetsOfLabels => {
                // The model sees no example of a label, so the instruction lists codes too.
                labels::instruction(draft, &self.replies, model, true)?
            }
            Checkable::ShortTexts => "Give only the answer, without a sentence around it.".into(),
            Checkable::Json => match keys_of_objects(self.replies.columns[0]) {
                Some(keys) => format!("Answer with only a JSON object that has the keys {keys}."),
                None => "Answer with only JSON.".into(),
            },
        })
    }

    /// Returns the tokens for a reply, if expected ones have up to `expected` tokens.
    pub(super) fn answer_tokens(&self, expected: u64) -> u64 {
        match self.answers {
            Checkable::Numbers => expected.max(NUMBER_TOKENS),
            Checkable::Math => expected.max(MATH_TOKENS),
            // The model may choose other tokens for the same reply, or indent its JSON.
            _ => 2 * expected,
        }
    }

    /// Returns a sentence that names the reward and the reason for it.
    pub(super) fn summary(&self) -> String {
        let answers = match self.answers {
            Checkable::Numbers => "numbers",
            Checkable::Math => "results of mathematics",
            Checkable::Labels => "labels",
            Checkable::SetsOfLabels => "sets of labels",
            Checkable::ShortTexts => "short texts",
            Checkable::Json => "JSON",
        };
        let with_options = self.entry.as_object().and_then(|it| it.keys().next());
        let name = with_options.map(String::as_str).or(self.entry.as_str()).unwrap_or_default();
        format!("The answers are {answers}, so the reward is `{name}`: {}.", self.comment)
    }

    /// Warns of the rows among the `measured` ones that the reward cannot score.
    pub(super) fn unscored_warning(&self, measured: usize) -> Option<Notice> {
        (self.unscored > 0).then(|| {
            Notice::warning(format!(
                "{} of {measured} rows have no answer that the reward can check, so they teach nothing; \
                 correct or remove them",
                self.unscored
            ))
        })
    }
}

fn count(results: &[Option<ResultKind>], kind: ResultKind) -> usize {
    results.iter().filter(|it| **it == Some(kind)).count()
}

/// Classifies answers of a `kind`, in each of which the reward `numeric` finds one of `results`.
fn checkable(kind: &Kind, results: &[Option<ResultKind>]) -> Option<Checkable> {
    let by_text = match kind {
        Kind::Json => return Some(Checkable::Json),
        Kind::Labels(_) => return Some(Checkable::SetsOfLabels),
        Kind::Accepted(_) => return Some(Checkable::ShortTexts),
        Kind::Class => Some(Checkable::Labels),
        Kind::Short | Kind::Scale => Some(Checkable::ShortTexts),
        Kind::Long | Kind::Calculation | Kind::Translation(_) | Kind::Code => None,
    };
    let [numbers, formulas] =
        [ResultKind::Number, ResultKind::Formula].map(|it| count(results, it));
    // Some results of a collection of problems are words, or pairs that look like any text.
    if formulas > 0 && 4 * (numbers + formulas) >= 3 * results.len() {
        Some(Checkable::Math)
    } else if numbers == results.len() {
        Some(Checkable::Numbers)
    } else {
        by_text.or_else(|| is_nearly_all(numbers, results.len()).then_some(Checkable::Numbers))
    }
}

/// Returns the entry of `rewards` with its comment. Rewards get the replies as `column`.
fn entry(answers: Checkable, kind: &Kind, column: &str) -> (Value, &'static str) {
    match (answers, kind) {
        (Checkable::Numbers, _) => {
            (json!({"numeric": {"column": column}}), "1 if the reply's last number is right")
        }
        (Checkable::Math, _) => (
            json!({"numeric": {"column": column, "extract": "boxed"}}),
            r"1 if the reply's last \boxed{} is right",
        ),
        (Checkable::SetsOfLabels, _) => (json!("label_f1"), "the F1 of the labels"),
        (Checkable::Json, _) => (json!("json_fields"), "the F1 of the fields"),
        (_, Kind::Accepted(Some(list))) => (
            json!({"normalized_match": {"column": list}}),
            "1 if the reply has just the words of an accepted answer",
        ),
        (Checkable::Labels | Checkable::ShortTexts, _) => {
            (json!("normalized_match"), "1 if the reply has just the answer's words")
        }
    }
}

fn refusal(replies: &Answer<'_>) -> Failure {
    let message = format!(
        "the answers are {}, and no built-in reward tells a right reply from a wrong one",
        replies.title()
    );
    Failure::new("refused", message).hint(format!(
        "leave out `task` to learn these answers by SFT, name a column with short results by \
         --answer-column, or score replies with {OWN_REWARD} (`fleetune docs rewards`)"
    ))
}

/// Lists the keys of a column of JSON objects, unless they are many.
fn keys_of_objects(column: &Column) -> Option<String> {
    let mut keys = BTreeSet::new();
    for cell in column.filled() {
        keys.extend(nested(cell)?.as_object()?.keys().map(|key| json!(key).to_string()));
    }
    (1..=KEYS_MAX).contains(&keys.len()).then(|| Vec::from_iter(keys).join(", "))
}
