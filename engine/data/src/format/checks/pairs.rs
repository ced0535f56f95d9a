//! Check that both answers of a pair follow one prompt.

use serde_json::{Map, Value};

use super::Finding;
use crate::chat::conversation::{Message, Role};
use crate::column_names::{QUESTIONS, Trait, is_known_column, written_name};
use crate::format::columns::Columns;
use crate::format::{Sample, chats};

/// Returns the column with the question of a pair that has no standard column for its prompt.
#[must_use]
pub fn question_of_pair(row: &Map<String, Value>) -> Option<&String> {
    let filled = |name: &str| written_name(row, name).filter(|name| !row[*name].is_null());
    // Alpaca's `input` only adds to a prompt.
    let mut prompts = Trait::Prompt.columns().filter(|name| *name != "input");
    let column = QUESTIONS.into_iter().find_map(filled)?;
    let question = row[column].as_str()?.trim();
    let is_question = |item: &Value| chats::turn(item).is_ok_and(|it| it.role == Role::User);
    let asks_itself = |name: &str| match filled(name).map(|name| &row[name]) {
        Some(Value::String(text)) => text.contains(question),
        Some(Value::Array(items)) => items.iter().any(is_question),
        other => other.is_none(),
    };
    let has_prompt = prompts.any(|name| filled(name).is_some())
        || (asks_itself("chosen") && asks_itself("rejected"));
    (!has_prompt).then_some(column)
}

/// Checks the `samples` of a row with standard names, if they are a pair.
pub(in crate::format) fn check(
    row: &Map<String, Value>,
    columns: &Columns<'_>,
    samples: &[Sample],
) -> Option<Finding> {
    let [chosen, rejected] = samples else { return None };
    let has_prompt = match (chosen, prompt_of(chosen)) {
        (_, Some(prompt)) if Some(prompt) != prompt_of(rejected) => {
            return Some(Finding::DifferentPrompts);
        }
        (_, Some(prompt)) => prompt.iter().any(|it| it.role != Role::System && it.says_something()),
        // Two answers can begin alike by chance.
        (Sample::Text { prompt, .. } | Sample::Literal { prompt, .. }, None) => {
            !prompt.trim().is_empty()
                && (row.contains_key("prompt") || question_of_pair(row).is_none())
        }
        _ => true,
    };
    (!has_prompt).then(|| {
        let other = || columns.unread().find(|it| !is_known_column(it) && row[*it].is_string());
        let column = question_of_pair(row).map(String::as_str).or_else(other);
        Finding::PairWithoutPrompt(column.map(str::to_owned))
    })
}

/// Returns the messages of a conversation before the first answer of its completion.
fn prompt_of(sample: &Sample) -> Option<&[Message]> {
    let Sample::Chat { conversation, completion_from: Some(from) } = sample else { return None };
    let answer = conversation.assistant_turns().find(|turn| turn >= from);
    Some(&conversation.messages[..answer.unwrap_or(*from)])
}
