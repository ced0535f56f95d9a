//! Removal of the middle of a prompt's long texts. Their ends stay, since a question or a cue such as
//! `Answer:` can stand before or after a document.

use serde_json::{Map, Value};

use crate::chat::conversation::Role;
use crate::chat::images::IMAGE_MARK;
use crate::column_names::Trait;
use crate::literal::parse_literal;
use crate::rows::image_columns::source_of;

/// Text in place of what is removed.
const MARK: &str = " ... ";

/// Limit of each text in a prompt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Cut {
    /// Most UTF-8 bytes of a text, with the mark.
    pub(crate) bytes_max: usize,
    /// Whether the row has images. Their marks then stay, and the texts between them are cut apart.
    pub(crate) has_images: bool,
}

impl Cut {
    /// Cuts the cells that a `prompt_template` gets. If it `parses_cells`, a text that holds a list or
    /// an object keeps its structure.
    pub(super) fn cells(self, row: &mut Map<String, Value>, parses_cells: bool) {
        for cell in row.values_mut() {
            if let Some(text) = cell.as_str()
                && parses_cells
                && text.len() > self.bytes_max
                && let Ok(mut nested @ (Value::Array(_) | Value::Object(_))) = parse_literal(text)
            {
                self.value(&mut nested);
                *cell = nested.to_string().into();
            } else {
                self.value(cell);
            }
        }
    }

    /// Cuts the columns `names` of a row with standard names if they are text, and the messages of
    /// users and tools in any column.
    pub(super) fn prompt(self, row: &mut Map<String, Value>, names: &[&str]) {
        for (name, cell) in row.iter_mut() {
            match cell {
                Value::String(text) if names.contains(&name.as_str()) => self.text(text),
                Value::Array(turns) if Trait::Messages.applies_to(name) => {
                    turns.iter_mut().filter_map(input_of).for_each(|input| self.value(input));
                }
                _ => {}
            }
        }
    }

    fn value(self, value: &mut Value) {
        if source_of(value).is_some() && value["type"].is_string() {
            return;
        }
        match value {
            Value::String(text) => self.text(text),
            Value::Array(items) => items.iter_mut().for_each(|item| self.value(item)),
            Value::Object(object) => object.values_mut().for_each(|item| self.value(item)),
            _ => {}
        }
    }

    fn text(self, text: &mut String) {
        if text.len() <= self.bytes_max {
            return;
        }
        if self.has_images && text.contains(IMAGE_MARK) {
            let mut pieces = Vec::from_iter(text.split(IMAGE_MARK).map(str::to_owned));
            pieces.iter_mut().for_each(|piece| self.text(piece));
            *text = pieces.join(IMAGE_MARK);
            return;
        }
        let kept = self.bytes_max.saturating_sub(MARK.len());
        let is_boundary = |at: &usize| text.is_char_boundary(*at);
        let start = (0..=kept.div_ceil(2)).rev().find(is_boundary).unwrap_or(0);
        let end = (text.len() - kept / 2..text.len()).find(is_boundary).unwrap_or(text.len());
        *text = [&text[..start], MARK, &text[end..]].concat();
    }
}

/// Returns the content of a user's or a tool's message, or the question of a pair in `history`.
fn input_of(turn: &mut Value) -> Option<&mut Value> {
    if turn.is_array() {
        return turn.get_mut(0);
    }
    let (author, content) =
        if turn["role"].is_null() { ("from", "value") } else { ("role", "content") };
    let role = Role::of(turn[author].as_str()?)?;
    turn.get_mut(content).filter(|_| is_cut(role))
}

/// Returns whether the cut of a prompt shortens the messages of a role.
pub(crate) fn is_cut(role: Role) -> bool {
    matches!(role, Role::User | Role::Tool)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_limit_keeps_whole_characters_of_both_ends() {
        let whole = "aé世🙂".repeat(5);
        for bytes_max in MARK.len()..whole.len() {
            let mut text = whole.clone();
            Cut { bytes_max, has_images: false }.text(&mut text);
            let (start, end) = text.split_once(MARK).unwrap();
            assert!(whole.starts_with(start) && whole.ends_with(end), "{text}");
            assert!(text.len() <= bytes_max && text.len() + 6 >= bytes_max, "{text}");
        }
    }
}
