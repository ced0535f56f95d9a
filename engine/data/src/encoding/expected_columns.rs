//! The column in which each stored prompt has its expected reply.
//!
//! It is kept beside the records, because those are part of the hash that checkpoints compare.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::chat::conversation::Role;
use crate::chat::template::json_answer;
use crate::column_names::written_name;
use crate::format::turn;

/// Index of the first of each run of prompts with the same column, in ascending order.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ExpectedColumns(Vec<(usize, Option<String>)>);

impl ExpectedColumns {
    /// Sets the column of the prompt with this index, which is above all earlier ones.
    pub(crate) fn push(&mut self, index: usize, column: Option<String>) {
        if self.0.last().is_none_or(|(_, last)| *last != column) {
            self.0.push((index, column));
        }
    }

    pub(crate) fn get(&self, index: usize) -> Option<&str> {
        let runs = self.0.partition_point(|(first, _)| *first <= index);
        self.0[..runs].last()?.1.as_deref()
    }
}

/// Returns the reply in the cell `column` of a stored prompt. Only a message stays an object.
pub(crate) fn reply_in(mut columns: Map<String, Value>, column: &str, prompt: &Value) -> Value {
    let cell = columns.shift_remove(column).unwrap_or_default();
    if let Some(message) = last_answer(&cell) {
        return message;
    }
    // The two texts of a pair can begin with its prompt.
    let rest_of = |text: &str| Some(text.strip_prefix(prompt.as_str()?)?.to_owned());
    let rejected = written_name(&columns, "rejected").and_then(|name| columns[name].as_str());
    match &cell {
        Value::Object(_) => json_answer(cell),
        Value::String(text) if rejected.and_then(rest_of).is_some() => {
            rest_of(text.as_str()).unwrap_or_else(|| text.clone()).into()
        }
        _ => cell,
    }
}

/// Returns the assistant's message that a cell is, or that ends its list. A table has lists as text.
fn last_answer(cell: &Value) -> Option<Value> {
    match cell {
        Value::String(text) if text.trim_start().starts_with("[{") => {
            last_answer(&fleetune_spec::literal::parse(text).ok()?)
        }
        Value::Array(items) => last_answer(items.last().filter(|last| last.is_object())?),
        Value::Object(_) => {
            let message = turn(cell).ok().filter(|it| it.role == Role::Assistant)?;
            Some(message.value.into())
        }
        _ => None,
    }
}
