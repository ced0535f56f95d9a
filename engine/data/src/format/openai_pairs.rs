//! Preference pairs as the fine-tuning services of OpenAI and Azure take them: an object `input` with
//! `messages` and `tools`, a `preferred_output` and a `non_preferred_output`.

use serde_json::{Map, Value};

use crate::column_names::{OPENAI_OUTPUTS, Trait, written_name};
use crate::literal::parse_literal;

type Row = Map<String, Value>;

/// Column of an `input` that is only the user's text.
const QUESTION: &str = "instruction";
/// End of an error about such a row, which names the standard columns.
pub(super) const NAMES: &str = "; `input.messages`, `preferred_output` and `non_preferred_output` \
                                are read as `prompt`, `chosen` and `rejected`";

/// Returns the members of `input` if a row is such a pair, and has no other prompt or format.
pub(super) fn input_of(row: &Row, text_field: &str) -> Option<Row> {
    let has = |name: &str| written_name(row, name).is_some();
    let has_other_prompt = || Trait::Prompt.columns().any(|name| name != "input" && has(name));
    if !OPENAI_OUTPUTS.into_iter().any(has)
        || has_other_prompt()
        || has("chosen")
        || has(text_field)
    {
        return None;
    }
    let cell = &row[written_name(row, "input")?];
    let object = cell.as_str().filter(|text| text.trim_start().starts_with('{'));
    match object.map_or_else(|| Ok(cell.clone()), parse_literal) {
        Ok(Value::Object(members)) => Some(members),
        // With a single output, this is an ordinary table.
        _ if !OPENAI_OUTPUTS.into_iter().all(has) => None,
        Ok(text @ Value::String(_)) => Some(Row::from_iter([(QUESTION.into(), text)])),
        _ => Some(Row::new()),
    }
}

/// Gives such a pair the standard columns. Other members of `input` become columns, so that each is
/// read or reported.
pub(super) fn unfold(row: &mut Row, text_field: &str) -> Result<(), String> {
    let Some(mut input) = input_of(row, text_field) else { return Ok(()) };
    let messages = input.shift_remove("messages").filter(Value::is_array);
    let question = || Some((QUESTION, input.shift_remove(QUESTION)?));
    let prompt = messages.map(|it| ("prompt", it)).or_else(question);
    let prompt = prompt.ok_or("`input` has no list `messages`")?;
    let mut take = |name: &str| row.shift_remove(&written_name(row, name)?.clone());
    take("input");
    let [chosen, rejected] =
        OPENAI_OUTPUTS.map(|name| take(name).ok_or_else(|| format!("column `{name}` is missing")));
    for (name, cell) in [prompt, ("chosen", chosen?), ("rejected", rejected?)] {
        row.insert(name.into(), cell);
    }
    for (name, cell) in input.into_iter().filter(|(_, cell)| !cell.is_null()) {
        let name = if row.contains_key(&name) { format!("input.{name}") } else { name };
        row.insert(name, cell);
    }
    Ok(())
}
