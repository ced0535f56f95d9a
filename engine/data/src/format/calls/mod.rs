//! Readers of the published spellings of calls, results and schemas. Each edits a row into the one form that chat
//! templates take: `tools`, an assistant's `tool_calls`, and a message of the role `tool` for each result.
//!
//! ```text
//!   layouts: other columns ─▶ descriptions: schemas in a system prompt ─▶ schemas ─▶ messages ─▶ call, texts
//! ```

mod call;
mod descriptions;
mod layouts;
mod messages;
mod schemas;
mod texts;

use serde_json::{Map, Value};

pub(super) use self::layouts::Layout;
pub(crate) use self::layouts::lists_no_call;
use self::messages::Reader;
pub(super) use self::schemas::has_any as lists_tools;
use self::texts::Notation;
pub use self::texts::looks_like_calls;
use crate::chat::call_text::CallText;
use crate::chat::conversation::Role;
use crate::column_names::{ExamplePart, Trait, is_spelling_of};
use crate::values::is_blank;

type Object = Map<String, Value>;

/// Column with the schemas.
pub(super) const TOOLS: &str = "tools";

impl CallText {
    /// Returns whether the texts of a row are read. An answer that is no message has no place for a call.
    fn reads(self, row: &Object) -> bool {
        let is_answer = |it: &Value| {
            it.as_object().and_then(messages::role_name).and_then(Role::of) == Some(Role::Assistant)
        };
        let lists = Trait::Messages.columns().filter_map(|name| row.get(name));
        let mut items =
            lists.flat_map(|it| it.as_array().map_or(std::slice::from_ref(it), Vec::as_slice));
        let mut answers = Trait::Answer.columns().filter_map(|name| row.get(name)?.as_str());
        !answers.any(texts::looks_like_calls)
            && match self {
                Self::Read => true,
                Self::ReadWithAnswers => {
                    row.get(TOOLS).is_some_and(schemas::has_any) || items.any(is_answer)
                }
                Self::Kept => false,
            }
    }
}

/// Returns the part of an example that a `column` of a row holds, if the row has the columns of a data set of calls.
#[must_use]
pub fn part_in_layout_of_calls(row: &Map<String, Value>, column: &str) -> Option<ExamplePart> {
    let parts = [ExamplePart::Prompt, ExamplePart::Answer, ExamplePart::Whole];
    let mut parts = parts.into_iter().zip(Layout::of(row, "text")?.columns());
    parts.find(|(_, names)| names.iter().any(|name| is_spelling_of(column, name))).map(|it| it.0)
}

/// Gives the conversations of a row with standard names the one form. `is_rated` if any answer in it can be an example
/// of a bad one. Returns whether the row's [`TOOLS`] have changed.
pub(super) fn standardise(
    row: &mut Object,
    text: CallText,
    is_rated: bool,
) -> Result<bool, String> {
    let has_messages =
        |name: &str| row.get(name).is_some_and(|cell| cell.is_array() || cell.is_object());
    if !Trait::Messages.columns().any(has_messages) {
        return Ok(false);
    }
    let mut has_new_tools = schemas::take_functions(row);
    let (mut notation, reads_texts) = (Notation::Tags, text.reads(row));
    row.iter_mut()
        .filter(|(name, _)| Trait::System.applies_to(name))
        .for_each(|it| join_blocks(it.1));
    if reads_texts && let Some(found) = take_description(row) {
        has_new_tools |= schemas::add(row, found.1);
        notation = found.0;
    }
    has_new_tools |= text != CallText::Kept && schemas::mend(row);
    let tools = row.get(TOOLS).filter(|it| reads_texts && schemas::has_any(it)).cloned();
    for (name, cell) in row.iter_mut().filter(|(name, _)| Trait::Messages.applies_to(name)) {
        let may_be_broken = is_rated || name == "rejected";
        Reader { tools: tools.as_ref(), notation, reads_texts, may_be_broken }
            .read_cell(name, cell)?;
    }
    Ok(has_new_tools)
}

/// Removes the description of tools from the system prompt of a row. Returns the notation that it asks for, and its schemas.
fn take_description(row: &mut Object) -> Option<(Notation, Vec<Value>)> {
    let has_tools = row.get(TOOLS).is_some_and(schemas::has_any);
    let mut found = None;
    let mut take = |cell: &mut Value| {
        let description = descriptions::split(cell.as_str()?, has_tools)?;
        found = Some((description.notation, description.schemas));
        *cell = description.rest.into();
        Some(is_blank(cell))
    };
    for (name, cell) in row {
        if Trait::System.applies_to(name) {
            take(cell);
        } else if let Value::Array(list) = cell
            && let Some(Value::Object(first)) = list.first_mut()
            && Trait::Messages.applies_to(name)
            && messages::role_name(first).and_then(Role::of) == Some(Role::System)
            && first.get_mut(messages::text_key(first)).and_then(&mut take) == Some(true)
        {
            list.remove(0);
        }
    }
    found
}

/// Makes one text of Anthropic's system prompt, which can be a list of blocks.
fn join_blocks(cell: &mut Value) {
    let texts = cell.as_array().and_then(|all| all.iter().map(|it| it["text"].as_str()).collect());
    if let Some(text) = texts.map(|all: Vec<&str>| all.join("\n")) {
        *cell = text.into();
    }
}

/// Returns whether a value is blank, or a list without items.
fn is_empty(value: &Value) -> bool {
    is_blank(value) || value.as_array().is_some_and(Vec::is_empty)
}

/// Removes a key, and returns its value unless that is null, as in the padding of a column store.
fn take(object: &mut Object, key: &str) -> Option<Value> {
    object.shift_remove(key).filter(|value| !value.is_null())
}
