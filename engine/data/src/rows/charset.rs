//! Choice of the encoding of a text without a byte-order mark, which `decode` then applies.

use std::io::{BufRead, Read};
use std::path::Path;

use encoding_rs::{Encoding, ISO_2022_JP, UTF_8};

use super::{ROW_BYTES_MAX, unpack, unreadable};
use crate::{BasicError, Result};

/// Advice for a file of rows in an unknown encoding.
pub(super) const ADVICE: &str =
    "save the file as UTF-8, or name its encoding with `dataset_encoding` (`eval --encoding`)";

/// Returns the encoding with a label of the WHATWG Encoding Standard, or with Python's name.
pub(super) fn named(name: &str) -> Result<&'static Encoding> {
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
    let found = [name, &dashed, alias].into_iter().find_map(find).filter(|it| *it != ISO_2022_JP);
    found.ok_or_else(|| {
        BasicError::input(format!(
            "the encoding `{:.40}` is not supported; `dataset_encoding` and `--encoding` take names \
             such as utf-8, windows-1250, windows-1251, macintosh, shift_jis, gbk, big5 or euc-kr",
            name.escape_debug().to_string()
        ))
    })
}

/// Encoding in which a file is read.
pub(super) struct Choice {
    pub(super) encoding: &'static Encoding,
    /// What the user is told about the file.
    pub(super) note: Option<String>,
}

impl Choice {
    /// Returns the `named` encoding if it `applies` to the file, or else UTF-8.
    pub(super) fn of_named(named: &'static Encoding, applies: bool) -> Self {
        let encoding = if applies { named } else { UTF_8 };
        let note =
            (encoding != named).then(|| format!("is read as UTF-8, not as {}", named.name()));
        Self { encoding, note }
    }
}

/// Returns the encoding of a file that is not ASCII and has no byte-order mark: the `named` one, or
/// else UTF-8. A file that is valid UTF-8 stays that, because one name covers all files of a run, and
/// among them are the copies that slices and joins have decoded already.
pub(super) fn choose(path: &Path, named: Option<&'static Encoding>) -> Result<Choice> {
    let named = named.unwrap_or(UTF_8);
    let applies = named != UTF_8 && named.is_ascii_compatible() && !is_utf8(path)?;
    Ok(Choice::of_named(named, applies))
}

fn is_utf8(path: &Path) -> Result<bool> {
    let (mut reader, mut pending) = (unpack(path)?, Vec::new());
    loop {
        let read = reader.by_ref().take(ROW_BYTES_MAX).read_until(b'\n', &mut pending);
        if read.map_err(|error| unreadable(path, error))? == 0 {
            return Ok(pending.is_empty());
        }
        let checked = match std::str::from_utf8(&pending) {
            Ok(text) => text.len(),
            // The next read has the rest of this character.
            Err(error) if error.error_len().is_none() => error.valid_up_to(),
            Err(_) => return Ok(false),
        };
        pending.drain(..checked);
    }
}
