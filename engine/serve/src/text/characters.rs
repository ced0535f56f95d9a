//! Text from the bytes of tokens, which may end inside a character.

use std::fmt::Write as _;

/// Joins bytes to whole characters. The joined results are `String::from_utf8_lossy` of all bytes.
#[derive(Debug, Default)]
pub(crate) struct Characters {
    /// Start of a character.
    unfinished: Vec<u8>,
    /// Whether a space at the start of the next text is removed.
    strips_space: bool,
}

impl Characters {
    pub(crate) fn new(strips_first_space: bool) -> Self {
        Self { unfinished: Vec::new(), strips_space: strips_first_space }
    }

    /// Returns the characters that `bytes` complete.
    pub(crate) fn push(&mut self, mut bytes: &[u8]) -> String {
        if !bytes.is_empty() && std::mem::take(&mut self.strips_space) {
            bytes = bytes.strip_prefix(b" ").unwrap_or(bytes);
        }
        self.unfinished.extend(bytes);
        let is_start = |end: &&[u8]| str::from_utf8(end).is_err_and(|e| e.error_len().is_none());
        let end = self.unfinished.utf8_chunks().last().map(|chunk| chunk.invalid());
        let whole = self.unfinished.len() - end.filter(is_start).map_or(0, <[u8]>::len);
        let text = String::from_utf8_lossy(&self.unfinished[..whole]).into_owned();
        self.unfinished.drain(..whole);
        text
    }

    /// Returns U+FFFD if the text ends inside a character.
    pub(crate) fn finish(&mut self) -> String {
        String::from_utf8_lossy(&std::mem::take(&mut self.unfinished)).into_owned()
    }
}

/// Returns the text of a token in log-probabilities. A part of a character is written as OpenAI
/// does, such as `bytes:\xe2\x80`, so that different tokens have different texts.
pub(crate) fn token_text(bytes: &[u8]) -> String {
    let escaped = || {
        bytes.iter().fold("bytes:".to_owned(), |mut text, byte| {
            // Writing to a `String` cannot fail.
            let _ = write!(text, "\\x{byte:02x}");
            text
        })
    };
    str::from_utf8(bytes).map_or_else(|_| escaped(), str::to_owned)
}
