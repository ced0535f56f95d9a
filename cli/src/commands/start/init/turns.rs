//! Columns with the turns of a conversation, and the flags that read them as messages.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::question::{Candidate, Flag};
use super::table::{Column, nested};

/// Returns whether the cells are lists of messages with a standard key for the role.
pub(super) fn has_messages(column: &Column) -> bool {
    let begins_with_turn = |all: Value| ["role", "from"].iter().any(|it| all[0][*it].is_string());
    column.mostly(|cell| nested(cell).is_some_and(begins_with_turn))
}

fn is_by(turn: &Value, speakers: &[&str]) -> bool {
    ["role", "from"].iter().filter_map(|key| turn[*key].as_str()).any(|it| speakers.contains(&it))
}

/// Returns whether each cell is a list of messages for which something holds.
fn all_chats(column: &Column, holds: impl Fn(&[Value]) -> bool) -> bool {
    let is_such = |cell: Value| cell.as_array().is_some_and(|turns| holds(turns.as_slice()));
    has_messages(column) && column.filled().all(|cell| nested(cell).is_some_and(is_such))
}

/// Returns whether the cells are messages without a turn to learn.
pub(super) fn lacks_replies(column: &Column) -> bool {
    all_chats(column, |turns| turns.iter().all(|it| is_by(it, &["system", "user", "human"])))
}

/// Returns whether training reads the cells as a `prompt` of messages, which ends with the user's turn.
pub(super) fn is_prompt(column: &Column) -> bool {
    let asks = |turn: &Value| {
        is_by(turn, &["user", "human"])
            && ["content", "value"].iter().any(|it| !turn[*it].is_null())
    };
    column.is_nested && all_chats(column, |turns| turns.last().is_some_and(asks))
}

/// Returns whether the cells are messages that can only be a prompt.
pub(super) fn is_question(column: &Column) -> bool {
    is_prompt(column) && lacks_replies(column)
}

/// Returns the ways to read a column as messages. Without standard keys, the longest text of the turns
/// is the content, and a key with two values names the speakers. Either can be the assistant.
pub(super) fn readings(column: &Column) -> Vec<Candidate> {
    let name = &column.name;
    let cells = Vec::from_iter(column.filled().filter_map(nested));
    let turns = Vec::from_iter(cells.iter().filter_map(Value::as_array).flatten());
    let Some(first) = turns.first().and_then(|it| it.as_object()) else { return Vec::new() };
    let mut texts = Vec::from_iter(first.keys().filter_map(|key| {
        let values: Option<BTreeSet<&str>> = turns.iter().map(|it| it[key].as_str()).collect();
        values.map(|values| (key, values))
    }));
    texts.sort_by_key(|(_, values)| values.iter().map(|it| it.len()).sum::<usize>());
    let content = texts.pop().map(|(key, _)| key);
    let reading = |sample: String, pairs: Vec<String>| {
        let pairs = [format!("dataset_columns.messages={name}")].into_iter().chain(pairs);
        let flags = pairs.map(Flag::Set).collect();
        Candidate::new("(chats)", sample, flags)
    };
    let mapping = |keys: Value| format!("message_property_mappings={keys}");
    if has_messages(column) {
        let lacks_content = first.contains_key("role") && !first.contains_key("content");
        let pair = content.filter(|_| lacks_content).map(|key| mapping(json!({"content": key})));
        return vec![reading(format!("the messages of `{name}`"), Vec::from_iter(pair))];
    }
    let Some((role, speakers)) = texts.iter().find(|(_, values)| values.len() == 2) else {
        return Vec::new();
    };
    Vec::from_iter(speakers.iter().zip(speakers.iter().rev()).map(|(user, assistant)| {
        let keys = mapping(json!({"role": role, "content": content}));
        let roles = format!("message_roles={}", json!({"user": user, "assistant": assistant}));
        reading(format!("`{name}`, with `{assistant}` as the assistant"), vec![keys, roles])
    }))
}
