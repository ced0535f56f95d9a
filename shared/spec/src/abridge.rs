//! Short forms of foreign text in messages.

/// Characters of a client's text that a message repeats.
const QUOTED_CHARS_MAX: usize = 80;

/// Returns the first `chars_max` characters of a text, with `…` if it has more.
#[must_use]
pub fn abridged(text: &str, chars_max: usize) -> String {
    match text.char_indices().nth(chars_max) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// Formats a client's text for a message: in backticks, on one line, and shortened.
#[must_use]
pub fn quoted(text: &str) -> String {
    format!("`{}`", abridged(text, QUOTED_CHARS_MAX).replace(char::is_control, " "))
}
