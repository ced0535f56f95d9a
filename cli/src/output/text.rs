//! Wrapping of text, and formatting of counts and errors.

pub(crate) use fleetune_shared::safe_text::{sanitize, sanitize_line, shortened};
use ratatui::text::Span;
use textwrap::core::Word;
use textwrap::{Options, WordSeparator, WordSplitter};

use crate::failure::Report;

use super::{Colour, Style};

/// Returns the columns that a line of text takes on a screen.
pub(super) fn width_of(text: &str) -> usize {
    Span::raw(text).width()
}

/// Wraps text to lines of at most `width` columns, at spaces if possible. Keeps indentation.
pub(crate) fn wrapped(text: &str, width: usize) -> Vec<String> {
    wrap(text, Options::new(width))
}

/// Wraps text like [`wrapped`], but never within a command in backticks, which a user may copy.
pub(super) fn wrapped_around_commands(text: &str, width: usize) -> Vec<String> {
    let separator = WordSeparator::Custom(words_and_commands);
    wrap(text, Options::new(width).word_separator(separator).break_words(false))
}

fn wrap(text: &str, options: Options<'_>) -> Vec<String> {
    // A hyphen belongs to a flag or a name.
    let lines = textwrap::wrap(text, options.word_splitter(WordSplitter::NoHyphenation));
    lines.into_iter().map(String::from).collect()
}

fn words_and_commands(line: &str) -> Box<dyn Iterator<Item = Word<'_>> + '_> {
    let mut is_command = false;
    let is_break = move |letter: char| {
        is_command ^= letter == '`';
        letter == ' ' && !is_command
    };
    Box::new(line.split_inclusive(is_break).map(Word::from))
}

/// Formats an error as `error: …`, its details and `hint: …`.
pub(super) fn error(report: &Report, style: Style) -> String {
    let mut text = format!("{} {}", style.paint(Colour::Bad, "error:"), sanitize(&report.message));
    if let Some(detail) = report.detail.as_ref().filter(|detail| !detail.text.is_empty()) {
        text += "\n\n";
        text += &detail.text;
        text += "\n";
    }
    if let Some(hint) = &report.hint {
        text += &format!("\n{} {}", style.paint(Colour::Active, "hint:"), sanitize(hint));
    }
    text
}

/// Returns a whole number with separators.
pub(crate) fn thousands(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Returns an exact number with its noun: `1 step`, `12,000 steps`.
pub(crate) fn quantity(n: u64, noun: &str) -> String {
    format!("{} {noun}{}", thousands(n), if n == 1 { "" } else { "s" })
}

/// Puts the noun before the `ranges` of `count` jobs, since a bare number could be a count: `job 2`, `jobs 1-3`.
pub(crate) fn numbered_jobs(count: usize, ranges: &str) -> String {
    format!("job{} {ranges}", if count == 1 { "" } else { "s" })
}

/// Returns a rounded number with its noun: `1 file`, `98.3 k tokens`.
pub(super) fn counted(n: u64, what: &str) -> String {
    let n_text = match n {
        0..10_000 => n.to_string(),
        10_000..1_000_000 => format!("{:.1} k", n as f64 / 1e3),
        1_000_000..1_000_000_000 => format!("{:.1} M", n as f64 / 1e6),
        _ => format!("{:.1} G", n as f64 / 1e9),
    };
    format!("{n_text} {what}{}", if n == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_remote_text_never_reaches_the_terminal_as_a_command() {
        let cleared = sanitize("a\u{1b}[2Jb\u{7}\r\u{202e}c\td");
        assert_eq!(cleared, "a\\u{1b}[2Jb\\u{7}\\u{d}\\u{202e}c    d");
        assert_eq!(sanitize_line("one\ntwo\n"), "one\\ntwo");
    }

    #[test]
    fn text_is_wrapped_by_its_width_on_the_screen() {
        assert_eq!(wrapped("one two three", 7), ["one two", "three"]);
        assert_eq!(wrapped("add --dry-run", 10), ["add", "--dry-run"]);
        assert_eq!(wrapped("abcdefgh", 3), ["abc", "def", "gh"]);
        assert_eq!(wrapped("漢字漢字\n  a", 5), ["漢字", "漢字", "  a"]);
    }

    #[test]
    fn a_command_stays_on_one_line() {
        let lines = wrapped_around_commands("it is done; `job show 7` says more", 16);
        assert_eq!(lines, ["it is done;", "`job show 7`", "says more"]);
    }

    #[test]
    fn long_text_is_shortened_visibly() {
        assert_eq!(shortened("abcdef", 4), "abc…");
        assert_eq!(shortened("größe", 5), "größe");
    }
}
