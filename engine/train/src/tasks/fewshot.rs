//! Examples of a few-shot evaluation, as a model gets them.

use fleetune_data::internal::Fewshot;
use fleetune_data::{Question, RowReader};
use fleetune_shared::recipe::Prompting;
use serde_json::{Value, json};

use super::cells::Row;
use super::item::{Expected, Item, Scoring, Texts};
use crate::{EngineError, Result};

/// A row with its answer.
pub(super) struct Solved<'a> {
    question: &'a Question,
    /// White space between them in a text.
    gap: &'a str,
    pub(super) answer: Value,
}

impl<'a> Solved<'a> {
    /// Returns `None` for a row without a question, without an answer to show, or with images.
    pub(super) fn of(item: &'a Item) -> Option<Self> {
        if !item.images.is_empty() {
            return None;
        }
        if let Some(Texts::Choices { context, choices, answer }) = &item.texts {
            let answer = json!({"content": choices[*answer]});
            return Some(Self { question: context, gap: " ", answer });
        }
        let (gap, answer) = match item.expected.as_ref()? {
            Expected::Message(it) => {
                (item.gap_before(it["content"].as_str().unwrap_or_default()), it.clone())
            }
            Expected::AnyOf(texts) => (item.gap_before(&texts[0]), json!({"content": texts[0]})),
            Expected::Set(set) => (item.gap_before(""), json!({"content": set.to_string()})),
            Expected::Pattern(_) => return None,
        };
        Some(Self { question: item.question.as_ref()?, gap, answer })
    }
}

/// Reads the examples as a model with this `reader` and `prompting` gets them; `None` without rows.
pub(super) fn read_examples(
    rows: &[Row],
    reader: &RowReader,
    prompting: &Prompting,
) -> Result<Option<Fewshot>> {
    let mut examples = Fewshot::new(prompting);
    for (number, row) in (1..).zip(rows) {
        let refused = |why: String| EngineError::input(format!("few-shot example {number}: {why}"));
        let item = Item::read(reader, row, Scoring::default()).map_err(refused)?;
        let Some(Solved { question, gap, answer }) = Solved::of(&item) else {
            return Err(refused("expected a question with its answer, without images".into()));
        };
        examples.push(question, gap, &answer).map_err(refused)?;
    }
    Ok((!rows.is_empty()).then_some(examples))
}
