//! Evidence for the encoding of a text in its bytes.

use std::io::{BufRead, Read};
use std::path::Path;

use encoding_rs::{Encoding, WINDOWS_1252};

use super::{ROW_BYTES_MAX, unpack};
use crate::Result;

/// Surveys a file ahead of its rows, so that all of them get one encoding.
pub(super) fn survey(path: &Path) -> Result<Survey> {
    let mut reader = unpack(path)?;
    let (mut survey, mut line) = (Survey::default(), Vec::new());
    while !survey.is_settled() {
        line.clear();
        let read = reader.by_ref().take(ROW_BYTES_MAX).read_until(b'\n', &mut line);
        survey.add(&line);
        // The reading of rows reports an error when it comes to that place.
        if !matches!(read, Ok(1..)) {
            break;
        }
    }
    Ok(survey)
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
    fn add(&mut self, line: &[u8]) {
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
    fn is_settled(&self) -> bool {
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
