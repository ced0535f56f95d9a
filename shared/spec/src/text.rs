//! Decoding of the small text files that users write.

use std::fmt::Display;

use encoding_rs::UTF_8;
use fleetune_basics::BasicError;

/// Decodes a text that a user has written. A byte-order mark decides between UTF-8 and UTF-16, and is
/// no part of the text. A text without a mark is UTF-8.
///
/// # Errors
/// If the text is damaged or in another encoding. The message begins with `title`.
pub fn decode_text(bytes: &[u8], title: impl Display) -> Result<String, BasicError> {
    let (text, encoding, is_damaged) = UTF_8.decode(bytes);
    // UTF-16 without a mark can be valid UTF-8, with a NUL beside each letter.
    if !is_damaged && !text.contains('\0') {
        return Ok(text.into_owned());
    }
    let valid = text.chars().take_while(|c| ![char::REPLACEMENT_CHARACTER, '\0'].contains(c));
    let (line, name) = (valid.filter(|c| *c == '\n').count() + 1, encoding.name());
    let why = format!("line {line} is not {name} text; save the file as UTF-8");
    Err(BasicError::input(format!("{title}: {why}")))
}
