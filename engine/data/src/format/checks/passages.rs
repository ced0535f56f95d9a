//! Check that a question gets the text that it is about.

use fleetune_spec::recipe::DataSettings;
use serde_json::Value;

use super::Finding;
use crate::column_names::is_spelling_of;
use crate::format::columns::Columns;
use crate::format::filled::Filled;
use crate::values::is_blank;

/// Names of a text that any prompt is about.
const PASSAGES: [&str; 2] = ["context", "passage"];
/// Further names beside a question. Beside an instruction, they can be the source of its answer.
const OF_QUESTIONS: [&str; 4] = ["paragraph", "article", "document", "story"];

/// Returns whether `column` belongs to the prompt in the column `question`. Training refuses to leave
/// it out, unless a `prompt_template` does.
#[must_use]
pub fn is_passage(column: &str, question: &str) -> bool {
    let is_any = |name: &str, known: &[&str]| known.iter().any(|it| is_spelling_of(name, it));
    is_any(column, &PASSAGES)
        || (is_any(column, &OF_QUESTIONS) && !is_any(question, &["instruction", "prompt"]))
}

/// Checks a row with standard names whose prompt has been read.
pub(in crate::format) fn check(
    columns: &Columns<'_>,
    filled: &Filled,
    settings: &DataSettings,
) -> Option<Finding> {
    if filled.prompt.is_some() || filled.generated.is_some() || settings.generates {
        return None;
    }
    let read = ["instruction", "question", "prompt"].into_iter();
    let mut read = read.filter(|name| columns.was_read(name));
    let (name, asked) = read.find_map(|name| Some((name, columns.peek(name)?.as_str()?)))?;
    let question = settings.names.columns.get(name).map_or(name, String::as_str);
    let added = ["input", "system"].into_iter().filter(|name| columns.was_read(name));
    let added = added.filter_map(|name| columns.peek(name)?.as_str());
    let shown = Vec::from_iter(added.chain([asked]));
    let mut passages =
        columns.unread().filter(|it| is_passage(it, question) && !filled.reads(it, settings));
    passages.find_map(|column| {
        let can_be_input = match columns.peek(column)? {
            Value::String(text) if !shown.iter().any(|it| it.contains(text.trim())) => {
                name != "prompt" && columns.peek("input").is_none_or(is_blank)
            }
            Value::Array(_) | Value::Object(_) => false,
            _ => return None,
        };
        Some(Finding::UnreadPassage { column: column.to_owned(), can_be_input })
    })
}
