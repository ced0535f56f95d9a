//! Data sets of calls whose columns hold no list of messages.

use std::sync::LazyLock;

use fleetune_spec::calls::{GROUND_TRUTH, first_accepted_calls};
use regex::Regex;
use serde_json::{Value, json};

use super::{Object, TOOLS, is_empty};
use crate::column_names::{Trait, written_name};
use crate::literal::parse_literal;
use crate::values::abbreviate;

/// Start of a turn in glaive's `chat`. Some copies of the data set abbreviate the assistant.
static GLAIVE_TURN: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r"(?:\A|\n\n|<\|endoftext\|>)\s*(USER|ASSISTANT|FUNCTION RESPONSE):|\n\n\n(A):";
    Regex::new(pattern).expect("the pattern is valid")
});

/// Columns of a data set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Layout {
    /// `query`, `tools` and the calls in `answers`.
    Xlam,
    /// `system`, and all turns in the text `chat`.
    Glaive,
    /// `question` with a list of messages for each turn, `function`, and [`GROUND_TRUTH`].
    Bfcl,
}

impl Layout {
    /// Returns the layout of a row, unless the row has another prompt or bare text.
    pub(crate) fn of(row: &Object, text_field: &str) -> Option<Self> {
        if row.contains_key("messages") || row.contains_key("conversations") {
            return None;
        }
        let cell = |name: &str| written_name(row, name).map(|name| &row[name]);
        let layout = if cell("function").is_some() && cell("question").is_some_and(has_turns) {
            Self::Bfcl
        } else if cell("answers").is_some_and(has_calls) && cell("query").and(cell(TOOLS)).is_some()
        {
            Self::Xlam
        } else if cell("chat")?.as_str()?.trim_start().starts_with("USER:") {
            Self::Glaive
        } else {
            return None;
        };
        let mut prompts = Trait::Prompt.columns().chain(["chosen"]);
        let is_own = |name: &str| layout == Self::Bfcl && name == "question";
        let has_other =
            cell(text_field).is_some() || prompts.any(|it| !is_own(it) && cell(it).is_some());
        (!has_other).then_some(layout)
    }

    /// Returns the columns that hold the question, the answer and both.
    pub(crate) fn columns(self) -> [&'static [&'static str]; 3] {
        match self {
            Self::Xlam => [&["query"], &["answers"], &[]],
            Self::Glaive => [&[], &[], &["chat"]],
            Self::Bfcl => [&["question", "function"], &[GROUND_TRUTH], &[]],
        }
    }

    /// Replaces the columns of a row by `messages` and `tools`. `needs_answer` unless the row is only asked.
    pub(crate) fn unfold(self, row: &mut Object, needs_answer: bool) -> Result<(), String> {
        let mut take = |name: &str| {
            let name = written_name(row, name).cloned();
            name.and_then(|name| row.shift_remove(&name)).unwrap_or_default()
        };
        let (messages, more) = match self {
            Self::Xlam => {
                let question = json!({"role": "user", "content": take("query")});
                (vec![question, calling(take("answers"))], None)
            }
            Self::Glaive => {
                let system = take("system");
                let system = system.as_str().unwrap_or_default().trim_start();
                let system = system.strip_prefix("SYSTEM:").unwrap_or(system).trim();
                (
                    turns_of_glaive(take("chat").as_str().unwrap_or_default()),
                    Some(("system", system.into())),
                )
            }
            Self::Bfcl => {
                let messages = turns_of_bfcl(take("question"), &take(GROUND_TRUTH), needs_answer)?;
                (messages, Some((TOOLS, take("function"))))
            }
        };
        row.insert("messages".into(), messages.into());
        row.extend(more.map(|(name, cell)| (name.to_owned(), cell)));
        Ok(())
    }
}

/// Returns whether a row is one of xLAM whose list of calls is empty.
pub(crate) fn lists_no_call(row: &Object) -> bool {
    Layout::of(row, "text") == Some(Layout::Xlam)
        && written_name(row, "answers").is_some_and(|name| is_list_of(&row[name], &[']']))
}

/// Returns whether a cell is a list whose first item begins with one of `signs`, or the text of such a list.
fn is_list_of(cell: &Value, signs: &[char]) -> bool {
    match cell {
        Value::String(text) => {
            text.trim_start().strip_prefix('[').is_some_and(|it| it.trim_start().starts_with(signs))
        }
        Value::Array(items) => signs.contains(&match items.first() {
            None => ']',
            Some(Value::Array(_)) => '[',
            Some(Value::Object(_)) => '{',
            Some(_) => return false,
        }),
        _ => false,
    }
}

fn has_calls(cell: &Value) -> bool {
    is_list_of(cell, &['{', ']'])
}

fn has_turns(cell: &Value) -> bool {
    is_list_of(cell, &['['])
}

fn calling(calls: Value) -> Value {
    let mut message = json!({"role": "assistant", "content": ""});
    message["tool_calls"] = calls;
    message
}

fn turns_of_glaive(chat: &str) -> Vec<Value> {
    let roles =
        GLAIVE_TURN.captures_iter(chat).map(|found| match found.get(1).map(|it| it.as_str()) {
            Some("USER") => "user",
            Some("FUNCTION RESPONSE") => "tool",
            _ => "assistant",
        });
    let texts = GLAIVE_TURN
        .split(chat)
        .skip(1)
        .map(|it| it.trim().trim_end_matches("<|endoftext|>").trim_end());
    roles.zip(texts).map(|(role, text)| json!({"role": role, "content": text})).collect()
}

fn turns_of_bfcl(question: Value, truth: &Value, needs_answer: bool) -> Result<Vec<Value>, String> {
    let mut question = match question {
        Value::String(text) => {
            parse_literal(&text).map_err(|why| format!("column `question`: {why}"))?
        }
        list => list,
    };
    let Some([Value::Array(messages)]) = question.as_array_mut().map(Vec::as_mut_slice) else {
        return Err(
            "column `question` has several turns, which only BFCL's own environments can answer; \
                    take its files of single turns"
                .into(),
        );
    };
    match first_accepted_calls(truth) {
        Some(calls) => messages.push(calling(calls.into())),
        None if is_empty(truth) && !needs_answer => {}
        None if is_empty(truth) => {
            return Err(format!(
                "a row of BFCL has no `{GROUND_TRUTH}`; add that column from the row with its `id` in the folder \
                 `possible_answer`, or answer a category that has none with `generate`"
            ));
        }
        None => {
            return Err(format!(
                "column `{GROUND_TRUTH}` is {}, expected a list of {{NAME: {{ARGUMENT: [VALUE, …]}}}}",
                abbreviate(truth)
            ));
        }
    }
    Ok(std::mem::take(messages))
}
