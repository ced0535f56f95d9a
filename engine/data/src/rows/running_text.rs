//! Paragraphs and whole documents of plain text, as `sample_by` of Hugging Face's `datasets` reads them.

use std::collections::BTreeSet;
use std::io::{BufRead, Read};
use std::path::{Path, PathBuf};

use fleetune_spec::Notice;
use fleetune_spec::recipe::sample_by::SampleBy;
use serde_json::Map;

use super::lines::{Lines, text_of};
use super::{FileRow, Next, ROW_BYTES_MAX, Take, decode, extension, refusal, unreadable};
use crate::Result;

/// Size from which a paragraph or document ends with its current line, and the rest is another row.
/// Tokenising a text takes about a hundred times its size in memory.
pub const PASSAGE_BYTES: usize = 1 << 20;
/// Tokens of a block of running text, unless the recipe has a `max_length`.
pub const BLOCK_TOKENS: u64 = 512;
/// Most bytes of a short text, such as a poem.
const SHORT_BYTES_MAX: usize = 8 << 10;
/// Fewest short texts that are a collection, and not the shards of a list.
const SHORT_TEXTS_MIN: usize = 4;
/// Fewest bytes of a single line that is more than an example.
const ONLY_LINE_BYTES_MIN: usize = 2000;
/// Fewest words of a line that was wrapped.
const WRAPPED_WORDS_MIN: usize = 5;
/// Most characters of a title.
const TITLE_CHARS_MAX: usize = 80;
/// Fewest bytes of an average paragraph that has a line of its own.
const PARAGRAPH_BYTES_MIN: usize = 80;
/// Characters at the end of a sentence.
const SENTENCE_ENDS: &str = ".!?…:\"'”’»。！？：」』।؟";

/// The way in which files of plain text were read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlainText {
    /// Part of a file that is a row.
    pub unit: SampleBy,
    /// First file that looks like running text, if lines are the unit only by default.
    pub running: Option<PathBuf>,
}

/// The files that one reader has read as plain text.
#[derive(Debug, Default)]
pub(super) struct TextFiles {
    /// Short texts of several lines.
    short: BTreeSet<PathBuf>,
    others: BTreeSet<PathBuf>,
}

impl TextFiles {
    /// Adds a file that begins with `head`, and describes it. Among many short files, each is one text.
    pub(super) fn add(&mut self, path: &Path, head: &[u8], unit: Option<SampleBy>) -> PlainText {
        let text = String::from_utf8_lossy(head);
        let is_short = head.len() <= SHORT_BYTES_MAX && text.trim().contains(['\n', '\r']);
        let files = if is_short { &mut self.short } else { &mut self.others };
        files.insert(path.into());
        let is_collection = self.short.len() >= SHORT_TEXTS_MIN.max(self.others.len());
        let is_running =
            unit.is_none() && (is_collection || extension(path) == "md" || is_likely(&text));
        PlainText { unit: unit.unwrap_or(SampleBy::Line), running: is_running.then(|| path.into()) }
    }

    pub(super) fn has(&self, path: &Path) -> bool {
        self.short.contains(path) || self.others.contains(path)
    }
}

impl PlainText {
    /// Describes earlier and later files of one reader.
    #[must_use]
    pub fn of_both(earlier: Option<Self>, later: Option<Self>) -> Option<Self> {
        if earlier.as_ref().is_some_and(|it| it.running.is_some()) {
            return earlier;
        }
        later.or(earlier)
    }

    /// Says what a row is.
    #[must_use]
    pub fn row(&self) -> &'static str {
        match self.unit {
            SampleBy::Line => "each line is a row",
            SampleBy::Paragraph => "each paragraph is a row",
            SampleBy::Document => "each file is a row",
        }
    }

    /// Warns if running text was read by lines. `setting` is the key or the flag of the unit.
    #[must_use]
    pub fn warning(&self, setting: &str) -> Option<Notice> {
        let path = self.running.as_ref()?.display();
        Some(Notice::warning(format!(
            "{path}: looks like running text, but each line is a row without the text before it; \
             `{setting} document` reads it whole, and `{setting} line` confirms the lines"
        )))
    }
}

/// Reads each paragraph, or the whole file, as the column `text`. Lines end with LF there.
pub(super) fn rows(
    path: &Path,
    mut reader: impl BufRead,
    lines: Lines,
    unit: SampleBy,
    take: &mut Take<'_>,
) -> Result<Next> {
    let (mut passage, mut first_line, mut bytes) = (String::new(), lines.first, Vec::new());
    for number in lines.first.. {
        bytes.clear();
        let mut bounded = reader.by_ref().take(ROW_BYTES_MAX + 1);
        let count = bounded.read_until(lines.end, &mut bytes).map_err(|e| unreadable(path, e))?;
        if count as u64 > ROW_BYTES_MAX {
            let limit = ROW_BYTES_MAX >> 20;
            let why = format!("line {number}: longer than {limit} MiB; break it into several");
            return Err(refusal(path, why));
        }
        let line = text_of(bytes.strip_prefix(decode::MARK).unwrap_or(&bytes))
            .map_err(|why| refusal(path, format!("line {number}: {why}")))?;
        let ends_paragraph = unit == SampleBy::Paragraph && line.trim().is_empty();
        if !ends_paragraph {
            passage += line.trim_end_matches(['\r', '\n']);
            if bytes.last() == Some(&lines.end) {
                passage.push('\n');
            }
        }
        if count > 0 && !ends_paragraph && passage.len() < PASSAGE_BYTES {
            continue;
        }
        if unit == SampleBy::Paragraph && passage.ends_with('\n') {
            passage.pop();
        }
        let text = std::mem::take(&mut passage);
        if !text.trim().is_empty() {
            let place = format!("{}: line {first_line}", path.display());
            let columns = Map::from_iter([("text".to_owned(), text.into())]);
            if take(Ok(FileRow { place, columns }))? == Next::Stop {
                return Ok(Next::Stop);
            }
        }
        if count == 0 {
            break;
        }
        first_line = number + 1;
    }
    Ok(Next::Row)
}

/// Returns whether the beginning of a file looks like running text, and not like one example in each
/// line: it is one long line, has paragraphs of several lines, has a title above paragraphs of one line,
/// or has sentences that go on in the next line.
fn is_likely(head: &str) -> bool {
    let end = if head.contains('\n') { '\n' } else { '\r' };
    let lines = Vec::from_iter(head.trim().split(end).map(str::trim));
    if let [line] = lines[..] {
        return line.len() >= ONLY_LINE_BYTES_MIN;
    }
    let paragraphs = Vec::from_iter(lines.split(|it| it.is_empty()).filter(|it| !it.is_empty()));
    let longer = paragraphs.iter().filter(|lines| lines.len() > 1).count();
    if longer > 2 && 2 * longer >= paragraphs.len() || is_titled_prose(&paragraphs.concat()) {
        return true;
    }
    let is_wrapped = |pair: &&[&str]| {
        pair[0].split_whitespace().count() >= WRAPPED_WORDS_MIN
            && pair[0].ends_with(|it: char| it.is_alphabetic() || it == ',')
            && pair[1].starts_with(char::is_lowercase)
    };
    // Examples in lower case without punctuation look wrapped too, but no sentence ends within them.
    let has_sentences = 10 * head.matches(". ").count() >= lines.len();
    has_sentences && 3 * lines.windows(2).filter(is_wrapped).count() > lines.len()
}

/// Returns whether `lines`, of which none is blank, are a title and then mostly whole paragraphs.
fn is_titled_prose(lines: &[&str]) -> bool {
    let ends_sentence = |line: &str| line.ends_with(|it| SENTENCE_ENDS.contains(it));
    let [title, rest @ ..] = lines else { return false };
    let prose = Vec::from_iter(rest.iter().filter(|line| ends_sentence(line)));
    // A single word is rather the header of a column.
    let is_title = title.contains(|it: char| it == ' ' || !it.is_ascii())
        && title.chars().count() <= TITLE_CHARS_MAX
        && !ends_sentence(title);
    is_title
        && prose.len() > 2
        && 2 * prose.len() > rest.len()
        && prose.iter().map(|line| line.len()).sum::<usize>() >= PARAGRAPH_BYTES_MIN * prose.len()
}

#[cfg(test)]
mod tests {
    use rand_chacha::rand_core::{Rng, SeedableRng};

    use super::*;

    fn read(text: &[u8], unit: SampleBy) -> Result<Vec<String>> {
        let mut found = Vec::new();
        rows(Path::new("a.txt"), text, Lines::of(text), unit, &mut |row| {
            found.push(row?.columns["text"].as_str().unwrap().to_owned());
            Ok(Next::Row)
        })?;
        Ok(found)
    }

    #[test]
    fn paragraphs_and_documents_keep_their_line_breaks() {
        for end in ["\n", "\r\n", "\r"] {
            let text = "\nA:\n  one\n\n \nB:\ntwo\n".replace('\n', end);
            assert_eq!(
                read(text.as_bytes(), SampleBy::Paragraph).unwrap(),
                ["A:\n  one", "B:\ntwo"]
            );
            let whole = read(text.as_bytes(), SampleBy::Document).unwrap();
            assert_eq!(whole, ["\nA:\n  one\n\n \nB:\ntwo\n"]);
        }
        let error = read(b"a\n\xff\n", SampleBy::Document).unwrap_err().to_string();
        assert!(error.contains("line 2: column 1: not UTF-8"), "{error}");
    }

    #[test]
    fn no_text_is_lost() {
        let mut random = rand_chacha::ChaCha8Rng::seed_from_u64(1);
        for _ in 0..200 {
            let pieces = ["a", "é", " ", "\n", "\n\n"];
            let text: String = (0..20).map(|_| pieces[random.next_u32() as usize % 5]).collect();
            assert_eq!(read(text.as_bytes(), SampleBy::Document).unwrap().concat(), text);
            let paragraphs = read(text.as_bytes(), SampleBy::Paragraph).unwrap().join(" ");
            assert!(paragraphs.split_whitespace().eq(text.split_whitespace()), "{text:?}");
        }
        let long = ("a".repeat(999) + "\n").repeat(1100);
        let parts = read(long.as_bytes(), SampleBy::Document).unwrap();
        assert!(parts.len() == 2 && parts.concat() == long);
    }

    #[test]
    fn paragraphs_of_one_line_are_running_text_below_a_title() {
        let english = "The ship left the port. ".repeat(5);
        let chinese = "船离开了港口，厨师去找船长。".repeat(3);
        for (title, paragraph, gap) in [
            ("Chapter 1", english.trim(), "\n\n"),
            (" = Ships = ", english.as_str(), "\r\n"),
            ("第一回", chinese.as_str(), "\n"),
        ] {
            let body = format!("{gap}{paragraph}").repeat(9);
            assert!(is_likely(&format!("{title}{body}")), "{title}");
            assert!(!is_likely(&body) && !is_likely(&format!("text{body}")), "{title}");
        }
        assert!(!is_likely(&format!("My jokes{}", "\nA joke. It ends.".repeat(9))));
    }

    #[test]
    fn many_short_files_are_one_text_each() {
        let is_running = |texts: &[&str]| {
            let mut files = TextFiles::default();
            let mut added = texts.iter().enumerate().map(|(n, text)| {
                files.add(Path::new(&format!("{n}.txt")), text.as_bytes(), None).running
            });
            added.any(|it| it.is_some())
        };
        let (poem, list) = ("The tide came in,\nAnd left.\n", "A joke. It ends.\n".repeat(900));
        assert!(is_running(&[poem; 4]) && !is_running(&[poem; 3]));
        assert!(!is_running(&["One line.\n"; 9]) && !is_running(&[list.as_str(); 9]));
    }

    #[test]
    fn examples_in_lines_are_no_running_text() {
        let speeches = "First:\nWe go.\n\n".repeat(5);
        let wrapped = "went out. The ship left the harbour and\n".repeat(9);
        assert!(is_likely(&speeches) && is_likely(&wrapped));
        assert!(is_likely(&wrapped.replace('\n', "\r")) && is_likely(&"It is so. ".repeat(300)));
        for line in
            ["A joke. It ends.\n", "A joke.\n\n", "what is my card going to cost\n", "ann\n"]
        {
            assert!(!is_likely(&line.repeat(20)), "{line:?}");
        }
    }
}
