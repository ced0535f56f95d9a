//! Short forms of foreign text in messages.

/// Returns the first `chars_max` characters of a text, with `…` if it has more.
#[must_use]
pub fn abridged(text: &str, chars_max: usize) -> String {
    match text.char_indices().nth(chars_max) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}
