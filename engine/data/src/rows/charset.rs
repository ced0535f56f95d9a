//! Choice of the encoding of a text without a byte-order mark, which `decode` then applies.

use std::path::Path;

use encoding_rs::{Encoding, UTF_8};
use fleetune_spec::text::encoding_named;

use super::survey::survey;
use crate::{BasicError, Result};

/// Advice for a file of rows in an unknown encoding.
pub(super) const ADVICE: &str =
    "save the file as UTF-8, or name its encoding with `dataset_encoding` (`eval --encoding`)";

/// Returns the encoding of this name, or an error that lists usual names.
pub(super) fn named(name: &str) -> Result<&'static Encoding> {
    encoding_named(name).ok_or_else(|| {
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
