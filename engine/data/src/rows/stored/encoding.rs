//! The guess of Windows-1252, as releases up to 0.8.0 made it.

use std::path::Path;

use encoding_rs::WINDOWS_1252;

use crate::Result;
use crate::rows::charset::{ADVICE, Choice};
use crate::rows::extension;
use crate::rows::survey::survey;

/// Returns Windows-1252 for a file without a byte-order mark whose bytes look like it.
pub(in crate::rows) fn guess(path: &Path) -> Result<Option<Choice>> {
    // JSON is UTF-8 by its standard.
    if !matches!(extension(path).as_str(), "csv" | "tsv" | "txt" | "md") {
        return Ok(None);
    }
    let mut signs = Signs::default();
    // A single character of UTF-8 rules Windows-1252 out, because it would be garbled.
    let is_western = survey(path, |line| signs.add(line))?.lacks_utf8() && signs.are_western();
    let note = format!(
        "not UTF-8, so it is read as Windows-1252, as in `{}`; if that is wrong, {ADVICE}",
        signs.sample.unwrap_or_default()
    );
    Ok(is_western.then_some(Choice { encoding: WINDOWS_1252, note: Some(note) }))
}

/// Signs for and against Windows-1252 in the bytes that are not ASCII.
#[derive(Default)]
struct Signs {
    /// Whether a sequence that is not UTF-8 is unlikely in Windows-1252.
    has_damage: bool,
    /// Bytes in runs of one or two, like accented letters.
    scattered: usize,
    /// Bytes in longer runs, like the words of other scripts.
    clustered: usize,
    /// First word that is not UTF-8, read as Windows-1252.
    sample: Option<String>,
}

impl Signs {
    fn add(&mut self, line: &[u8]) {
        let mut end = 0;
        for chunk in line.utf8_chunks() {
            let invalid = chunk.invalid();
            end += chunk.valid().len() + invalid.len();
            if !invalid.is_empty() {
                self.sample.get_or_insert_with(|| word_at(line, end));
                self.has_damage |= is_damage(invalid, line.get(end));
            }
        }
        for run in line.split(|byte| byte.is_ascii() || *byte == 0xA0) {
            *(if run.len() > 2 { &mut self.clustered } else { &mut self.scattered }) += run.len();
        }
    }

    fn are_western(&self) -> bool {
        !self.has_damage && self.scattered >= self.clustered
    }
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
