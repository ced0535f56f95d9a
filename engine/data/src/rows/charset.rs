//! Choice of the encoding of a text without a byte-order mark, which `decode` then applies.

use std::path::Path;

use encoding_rs::{Encoding, ISO_2022_JP, UTF_8};

use super::survey::survey;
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
    /// Note about the file for the user.
    pub(super) note: Option<String>,
}

/// Returns the encoding of a file that is not ASCII and has no byte-order mark: the `named` one, or
/// else UTF-8. A file in UTF-8 stays that, because one name covers all files of a run. So does a
/// damaged one, which the reader of its rows then refuses.
pub(super) fn choose(path: &Path, named: Option<&'static Encoding>) -> Result<Choice> {
    let named = named.unwrap_or(UTF_8);
    let applies =
        named != UTF_8 && named.is_ascii_compatible() && !survey(path, |_| ())?.is_utf8(named);
    let encoding = if applies { named } else { UTF_8 };
    let note = (encoding != named).then(|| format!("is read as UTF-8, not as {}", named.name()));
    Ok(Choice { encoding, note })
}
