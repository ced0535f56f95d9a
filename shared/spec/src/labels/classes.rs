//! The different labels of many rows, in bounded memory.

use std::collections::BTreeMap;

use super::label::Label;

/// Marks that end a sentence, and no name of a class or a column.
pub const SENTENCE_ENDS: [char; 6] = ['.', '!', '?', '。', '！', '？'];

/// Returns whether a text is a number with a fraction, which is a score and not a class.
#[must_use]
pub fn is_fraction(text: &str) -> bool {
    text.parse::<f64>().is_ok_and(|it| it.fract().abs() > 0.0)
}

/// Collector of answers, which tells whether they are the labels of classes.
#[derive(Clone, Debug, Default)]
pub struct Classes {
    /// First spelling of each label; empty if `has_free_text`.
    spellings: BTreeMap<Label, String>,
    rows: usize,
    has_free_text: bool,
    /// First two spellings of one label.
    mixed: Option<(String, String)>,
}

impl Classes {
    /// Most classes. More different answers are free text.
    pub const COUNT_MAX: usize = 1000;
    /// Most characters of a label.
    pub const CHARS_MAX: usize = 100;
    /// Mean number of rows in a class below which answers are free text.
    const SUPPORT_MIN: usize = 2;

    /// Returns whether a trimmed text is one short line.
    #[must_use]
    pub fn can_have(text: &str) -> bool {
        !text.is_empty() && text.chars().nth(Self::CHARS_MAX).is_none() && !text.contains('\n')
    }

    /// Returns whether `count` different labels in so many `rows` are classes.
    #[must_use]
    pub fn are_few(count: usize, rows: usize) -> bool {
        (2..=Self::COUNT_MAX.min(rows / Self::SUPPORT_MIN)).contains(&count)
    }

    /// Adds the answer of a row.
    pub fn add(&mut self, text: &str) {
        let text = text.trim();
        if self.has_free_text || !Self::can_have(text) || self.spellings.len() > Self::COUNT_MAX {
            *self = Self { has_free_text: true, ..Self::default() };
            return;
        }
        self.rows += 1;
        let first = self.spellings.entry(Label::of(text)).or_insert_with(|| text.to_owned());
        if first.as_str() != text && self.mixed.is_none() {
            self.mixed = Some((first.clone(), text.to_owned()));
        }
    }

    /// Returns each class in its first spelling; none if the answers are free text.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        if Self::are_few(self.spellings.len(), self.rows) {
            self.spellings.values().cloned().collect()
        } else {
            Vec::new()
        }
    }

    /// Returns the label that all rows have, if there is one, and their number.
    #[must_use]
    pub fn only(&self) -> Option<(String, usize)> {
        let first = self.spellings.values().next()?;
        (self.spellings.len() == 1).then(|| (first.clone(), self.rows))
    }

    /// Returns the label that all rows have, if it can join the classes of other rows. No other answer shows that
    /// it is a class, so it needs the support of one, and must not be a sentence.
    #[must_use]
    pub fn single_class(&self) -> Option<String> {
        let (name, rows) = self.only()?;
        (rows >= Self::SUPPORT_MIN && !name.ends_with(SENTENCE_ENDS)).then_some(name)
    }

    /// Returns two spellings of one label, if the answers have any.
    #[must_use]
    pub fn mixed_spellings(&self) -> Option<&(String, String)> {
        self.mixed.as_ref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_single_answer_is_a_class_only_if_it_is_a_repeated_label() {
        let single = |answer: &str, rows: usize| {
            let mut classes = Classes::default();
            (0..rows).for_each(|_| classes.add(answer));
            classes.single_class()
        };
        assert_eq!(single("old gold", 2).as_deref(), Some("old gold"));
        assert_eq!(single("old gold", 1), None);
        assert_eq!(single("I can't help with that.", 20), None);
    }
}
