//! Decoding of the small text files that users write, and the names of encodings.

use std::fmt::Display;

use encoding_rs::{Encoding, ISO_2022_JP, UTF_8};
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

/// Returns the supported encoding with a label of the WHATWG Encoding Standard, or with Python's name.
#[must_use]
pub fn encoding_named(name: &str) -> Option<&'static Encoding> {
    let dashed = name.trim().to_ascii_lowercase().replace('_', "-");
    let joined = dashed.replace('-', "");
    let alias = match joined.as_str() {
        "utf8sig" => "utf-8",
        "utf16le" => "utf-16le",
        "utf16be" => "utf-16be",
        "cp874" => "windows-874",
        "cp932" => "shift_jis",
        "cp936" => "gbk",
        "cp949" => "euc-kr",
        "cp950" => "big5",
        "macroman" => "macintosh",
        other => other,
    };
    let find = |label: &str| Encoding::for_label_no_replacement(label.as_bytes());
    // Every text in ISO-2022-JP is valid UTF-8 too.
    [name, &dashed, alias].into_iter().find_map(find).filter(|it| *it != ISO_2022_JP)
}
