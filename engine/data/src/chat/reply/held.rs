//! Ends of a growing text that a stream must hold back.

/// Returns the length in bytes of the longest end of `text` that begins `mark`, which is ASCII.
pub(super) fn partial_mark(text: &str, mark: &str) -> usize {
    (1..mark.len()).rfind(|bytes| text.ends_with(&mark[..*bytes])).unwrap_or(0)
}

/// Removes the white space around a text that arrives in parts.
#[derive(Debug, Default)]
pub(super) struct Trimmed {
    /// White space after the last other character; `None` before the first one.
    gap: Option<String>,
}

impl Trimmed {
    /// Adds a part, and returns what is now known to belong to the trimmed text.
    pub(super) fn push(&mut self, part: &str) -> String {
        let mut text = match self.gap.take() {
            Some(gap) => gap + part,
            None if part.trim_start().is_empty() => return String::new(),
            None => part.trim_start().to_owned(),
        };
        self.gap = Some(text.split_off(text.trim_end().len()));
        text
    }
}
