//! Examples of a few-shot evaluation, as a model gets them.

use fleetune_data::encoding::asked::with_tool_turns;
use fleetune_data::encoding::fewshot::Fewshot;
use fleetune_data::{Question, RowReader};
use fleetune_shared::recipe::Prompting;
use serde_json::{Value, json};

use super::cells::Row;
use super::item::{Expected, Item, Scoring, Texts};
use crate::{EngineError, Result};

/// A row with its answer.
pub(super) struct Solved<'a> {
    question: &'a Question,
    /// Space that is added between them in a text.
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
        let answer = match item.expected.as_ref()? {
            Expected::Message(it) => it.clone(),
            Expected::AnyOf(texts) => json!({"content": texts[0]}),
            Expected::Set(_) => json!({"content": item.taught_text}),
            Expected::Pattern(_) => return None,
        };
        let gap = item.gap_before(answer["content"].as_str().unwrap_or_default());
        Some(Self { question: item.question.as_ref()?, gap, answer })
    }

    /// Returns whether its answer has white space that versions before 0.8.0 removed. They kept only
    /// that between a text prompt and an answer that is no set.
    fn is_corrected(&self, item: &Item) -> bool {
        let text = self.answer["content"].as_str().unwrap_or_default();
        let lost_start = matches!(self.question, Question::Chat(_))
            || matches!(item.expected, Some(Expected::Set(_)));
        text != if lost_start { text.trim() } else { text.trim_end() }
    }
}

/// Reads the examples as a model with this `reader` and `prompting` gets them; `None` without rows.
/// Also returns whether versions before 0.8.0 wrote them otherwise.
pub(super) fn read_examples(
    rows: &[Row],
    reader: &RowReader,
    prompting: &Prompting,
) -> Result<(Option<Fewshot>, bool)> {
    let (mut examples, mut are_corrected) = (Fewshot::new(prompting), false);
    for (number, row) in (1..).zip(rows) {
        let refused = |why: String| EngineError::input(format!("few-shot example {number}: {why}"));
        let item = Item::read(reader, row, Scoring::default()).map_err(refused)?;
        let Some(solved) = Solved::of(&item) else {
            return Err(refused("expected a question with its answer, without images".into()));
        };
        let question = match &item.texts {
            Some(Texts::Example(row)) => &with_tool_turns(solved.question, row),
            _ => solved.question,
        };
        examples.push(question, solved.gap, &solved.answer).map_err(refused)?;
        are_corrected |= solved.is_corrected(&item);
    }
    Ok(((!rows.is_empty()).then_some(examples), are_corrected))
}
