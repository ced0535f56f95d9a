//! Classes of characters, and the splitting into words that all scripts share.

use std::sync::LazyLock;

use icu_normalizer::ComposingNormalizerBorrowed;
use unicode_general_category::get_general_category;

/// Major class of a character's general category in Unicode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Category {
    Letter,
    Mark,
    Number,
    Punctuation,
    Symbol,
    Other,
}

impl Category {
    pub(crate) fn of(c: char) -> Self {
        // Unicode's tables are slow in a build without optimisation.
        static ASCII: LazyLock<[Category; 128]> =
            LazyLock::new(|| std::array::from_fn(|at| Category::in_unicode(char::from(at as u8))));
        if c.is_ascii() { ASCII[c as usize] } else { Self::in_unicode(c) }
    }

    fn in_unicode(c: char) -> Self {
        match get_general_category(c).abbreviation().as_bytes()[0] {
            b'L' => Self::Letter,
            b'M' => Self::Mark,
            b'N' => Self::Number,
            b'P' => Self::Punctuation,
            b'S' => Self::Symbol,
            _ => Self::Other,
        }
    }
}

/// Returns whether Python's `str.split` splits at `c`, as sacreBLEU and SQuAD's script do.
pub(super) fn is_space(c: char) -> bool {
    c.is_whitespace() || ('\x1c'..='\x1f').contains(&c)
}

pub(super) fn split_at_spaces(text: &str) -> impl Iterator<Item = &str> {
    text.split(is_space).filter(|it| !it.is_empty())
}

pub(super) fn is_han(c: char) -> bool {
    matches!(
        u32::from(c),
        0x3005..=0x3007 | 0x3400..=0x4dbf | 0x4e00..=0x9fff | 0xf900..=0xfaff | 0x20000..=0x3ffff
    )
}

/// Returns whether `c` is a letter of a script without spaces between words: Han, Thai, Lao,
/// Burmese, Khmer or kana.
pub(crate) fn is_unspaced(c: char) -> bool {
    let is_in_block = matches!(
        u32::from(c),
        0x0e00..=0x0eff | 0x1000..=0x109f | 0x1780..=0x17ff | 0x3040..=0x30ff | 0x31f0..=0x31ff
    );
    is_han(c) || is_in_block && Category::of(c) == Category::Letter
}

/// Returns the text in lower case and NFC, with plain forms for full-width and half-width
/// characters and Latin ligatures. Full NFKC would also turn `10²` into `102`.
pub(super) fn folded(text: &str) -> String {
    if text.is_ascii() {
        return text.to_ascii_lowercase();
    }
    let nfkc = ComposingNormalizerBorrowed::new_nfkc();
    let mut plain = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '\u{fb00}'..='\u{fb06}' | '\u{ff00}'..='\u{ffef}' => {
                plain.extend(nfkc.normalize_iter([c].into_iter()));
            }
            _ => plain.push(c),
        }
    }
    ComposingNormalizerBorrowed::new_nfc().normalize(&plain.to_lowercase()).into_owned()
}

/// Collects characters into words. A letter of an unspaced script, with its marks, is a word.
#[derive(Default)]
pub(super) struct Words {
    pub(super) list: Vec<String>,
    last: LastWord,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum LastWord {
    #[default]
    Ended,
    TakesMarks,
    TakesAll,
}

impl Words {
    /// Returns the runs of letters and numbers, with their marks.
    pub(super) fn alphanumeric(text: &str) -> Vec<String> {
        let mut words = Self::default();
        for c in text.chars() {
            match Category::of(c) {
                Category::Letter | Category::Number | Category::Mark => words.push(c),
                _ => words.end(),
            }
        }
        words.list
    }

    /// Adds a character. A mark that follows no word is dropped.
    pub(super) fn push(&mut self, c: char) {
        if Category::of(c) == Category::Mark {
            if self.last == LastWord::Ended {
                return;
            }
        } else if is_unspaced(c) {
            self.start(LastWord::TakesMarks);
        } else if self.last != LastWord::TakesAll {
            self.start(LastWord::TakesAll);
        }
        self.list.last_mut().expect("a word was started").push(c);
    }

    /// Adds a word of one character.
    pub(super) fn push_alone(&mut self, c: char) {
        self.list.push(c.into());
        self.end();
    }

    pub(super) fn end(&mut self) {
        self.last = LastWord::Ended;
    }

    fn start(&mut self, word: LastWord) {
        self.list.push(String::new());
        self.last = word;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_of_ascii_agrees_with_unicode() {
        for c in '\0'..='\u{100}' {
            assert_eq!(Category::of(c), Category::in_unicode(c), "{c:?}");
        }
    }
}
