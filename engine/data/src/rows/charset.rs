//! Choice of the encoding of a text without a byte-order mark, which `decode` then applies.

use encoding_rs::{Encoding, ISO_2022_JP, WINDOWS_1252};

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

/// Counts of the bytes of a text that are not ASCII.
#[derive(Default)]
pub(super) struct Survey {
    /// Characters of UTF-8, without those that Western text forms by chance.
    valid: usize,
    /// Characters of three or four bytes, which encodings of two bytes rarely form by chance.
    wide: usize,
    /// Sequences that are not UTF-8.
    invalid: usize,
    /// Whether one of them is unlikely in Windows-1252.
    has_damage: bool,
    /// Bytes in runs of one or two, like accented letters.
    scattered: usize,
    /// Bytes in longer runs, like the words of other scripts.
    clustered: usize,
    /// First word that is not UTF-8, read as Windows-1252.
    sample: String,
}

impl Survey {
    pub(super) fn add(&mut self, line: &[u8]) {
        if line.is_ascii() {
            return;
        }
        let mut end = 0;
        for chunk in line.utf8_chunks() {
            let (valid, invalid) = (chunk.valid(), chunk.invalid());
            self.valid += valid.chars().filter(|c| !c.is_ascii() && !is_by_chance(*c)).count();
            self.wide += valid.chars().filter(|c| c.len_utf8() > 2).count();
            end += valid.len() + invalid.len();
            if !invalid.is_empty() {
                if self.invalid == 0 {
                    self.sample = word_at(line, end);
                }
                self.invalid += 1;
                self.has_damage |= is_damage(invalid, line.get(end));
            }
        }
        for run in line.split(|byte| byte.is_ascii() || *byte == 0xA0) {
            *(if run.len() > 2 { &mut self.clustered } else { &mut self.scattered }) += run.len();
        }
    }

    /// Returns whether the rest of the text is not needed to take it for UTF-8.
    pub(super) fn is_settled(&self) -> bool {
        self.valid > 64 * (self.invalid + 1)
    }

    /// Returns whether the text is UTF-8, whole or damaged, although the user has `named` another encoding.
    pub(super) fn is_utf8(&self, named: &'static Encoding) -> bool {
        let evidence = if named.is_single_byte() { self.valid } else { self.wide };
        self.invalid == 0 || evidence > self.invalid
    }

    /// Returns a note if the text is to be read as Windows-1252. A single character of UTF-8 rules
    /// that out, because it would be garbled.
    pub(super) fn western_note(&self) -> Option<String> {
        let is_western = self.valid == 0 && !self.has_damage && self.scattered >= self.clustered;
        (self.invalid > 0 && is_western)
            .then(|| format!("not UTF-8, so it is read as Windows-1252, as in `{}`", self.sample))
    }
}

/// Returns whether the bytes of a character are the end of a word in Windows-1252, such as `ß“`.
fn is_by_chance(character: char) -> bool {
    let is_mark = |byte: &u8| matches!(byte, 0x85 | 0x91..=0x94 | 0xA0 | 0xAB | 0xBB);
    matches!(
        character.encode_utf8(&mut [0; 4]).as_bytes(),
        [0xC9 | 0xCD | 0xDF | 0xE0 | 0xE1 | 0xE9, marks @ ..] if marks.iter().all(is_mark)
    )
}

/// Returns whether bytes are a part of a character of UTF-8, or unused in Windows-1252.
fn is_damage(invalid: &[u8], next: Option<&u8>) -> bool {
    match invalid {
        // `Â` and `Ã` stand within words.
        [0xC2] => !next.is_some_and(u8::is_ascii_alphabetic),
        [0xC3] => !next.is_some_and(u8::is_ascii_uppercase),
        [0xE2 | 0xEF | 0xF0, _, ..] => true,
        _ => invalid.iter().any(|byte| matches!(byte, 0x81 | 0x8D | 0x8F | 0x90 | 0x9D)),
    }
}

fn word_at(line: &[u8], at: usize) -> String {
    let is_letter = |byte: &&u8| byte.is_ascii_alphanumeric() || !byte.is_ascii();
    let before = line[..at].iter().rev().take(20).take_while(is_letter).count();
    let after = line[at..].iter().take(20).take_while(is_letter).count();
    WINDOWS_1252.decode_without_bom_handling(&line[at - before..at + after]).0.into_owned()
}

#[cfg(test)]
mod tests {
    use encoding_rs::GBK;

    use super::*;

    #[test]
    fn bytes_that_are_utf8_by_chance_do_not_decide() {
        let survey = |encoding: &'static Encoding, text| {
            let mut survey = Survey::default();
            survey.add(&encoding.encode(text).0);
            survey
        };
        assert!(!survey(GBK, "男,女,女,女").is_utf8(GBK));
        assert!(survey(WINDOWS_1252, "“SÍ”, dijo él; “no está…”").western_note().is_some());
    }
}
