//! Evidence in the bytes of a text that it is UTF-8.

use std::io::{BufRead, Read};
use std::path::Path;

use encoding_rs::Encoding;

use super::{ROW_BYTES_MAX, unpack};
use crate::Result;

/// Surveys a file ahead of its rows, so that all of them get one encoding. `observe` gets the lines
/// that are not ASCII.
pub(super) fn survey(path: &Path, mut observe: impl FnMut(&[u8])) -> Result<Survey> {
    let mut reader = unpack(path)?;
    let (mut survey, mut line) = (Survey::default(), Vec::new());
    while !survey.is_settled() {
        line.clear();
        let read = reader.by_ref().take(ROW_BYTES_MAX).read_until(b'\n', &mut line);
        if !line.is_ascii() {
            survey.add(&line);
            observe(&line);
        }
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
}

impl Survey {
    fn add(&mut self, line: &[u8]) {
        for chunk in line.utf8_chunks() {
            let valid = chunk.valid();
            self.valid += valid.chars().filter(|c| !c.is_ascii() && !is_by_chance(*c)).count();
            self.wide += valid.chars().filter(|c| c.len_utf8() > 2).count();
            self.invalid += usize::from(!chunk.invalid().is_empty());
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

    /// Returns whether the text is not ASCII, and has no character of UTF-8.
    pub(super) fn lacks_utf8(&self) -> bool {
        self.valid == 0 && self.invalid > 0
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

#[cfg(test)]
mod tests {
    use encoding_rs::{GBK, WINDOWS_1252};

    use super::*;

    #[test]
    fn bytes_that_are_utf8_by_chance_do_not_decide() {
        let survey = |encoding: &'static Encoding, text| {
            let mut survey = Survey::default();
            survey.add(&encoding.encode(text).0);
            survey
        };
        assert!(!survey(GBK, "男,女,女,女").is_utf8(GBK));
        assert!(survey(WINDOWS_1252, "“SÍ”, dijo él; “no está…”").lacks_utf8());
    }
}
