//! Names of the columns that rows can have, which readers use to find a table's header.

use serde_json::{Map, Value};

/// Columns that a row format or an evaluation reads.
pub(crate) const KNOWN: [&str; 30] = [
    "answer",
    "assistant_masks",
    "attention_mask",
    "chat_template_kwargs",
    "choices",
    "chosen",
    "chosen_ids",
    "completion",
    "completion_ids",
    "completion_mask",
    "conversations",
    "history",
    "input",
    "input_ids",
    "instruction",
    "kto_tag",
    "label",
    "labels",
    "messages",
    "output",
    "pattern",
    "prompt",
    "prompt_ids",
    "question",
    "rejected",
    "rejected_ids",
    "system",
    "system_prompt",
    "text",
    "tools",
];

/// Returns whether a name is that of a known column, in any letter case.
pub(crate) fn is_known_column(name: &str) -> bool {
    KNOWN.iter().any(|known| is_spelling_of(name, known))
}

/// Returns the name that a row has for a column: `name` itself, or else another spelling of it.
pub(crate) fn written_name<'a>(row: &'a Map<String, Value>, name: &str) -> Option<&'a String> {
    let exact = row.get_key_value(name).map(|(key, _)| key);
    exact.or_else(|| row.keys().find(|key| is_spelling_of(key, name)))
}

/// Compares names without regard to letter case and to space around them. A space or a hyphen can
/// stand for an underscore.
pub(crate) fn is_spelling_of(found: &str, name: &str) -> bool {
    fn letters(name: &str) -> impl Iterator<Item = char> {
        let letters = name.trim().chars().flat_map(char::to_lowercase);
        letters.map(|c| if matches!(c, ' ' | '-') { '_' } else { c })
    }
    letters(found).eq(letters(name))
}
