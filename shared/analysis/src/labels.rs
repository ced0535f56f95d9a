//! Scores of a classifier, as scikit-learn computes them over the expected labels with
//! `zero_division=0`.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use fleetune_spec::labels::{Classes, Label};
use schemars::JsonSchema;
use serde::Serialize;

/// Name of the mean F1 of a classifier's classes.
pub const MACRO_F1: &str = "macro_f1";
/// Number of different wrong answers that are counted by their text, beside the labels.
const STRAYS_MAX: usize = 10_000;
/// Length of the lists of commonest mistakes.
const COMMONEST: usize = 20;

/// Scores of answers that are labels.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
pub struct Labels {
    /// Unweighted mean of the classes' F1.
    pub macro_f1: f64,
    /// Each expected label, lowest F1 first.
    pub classes: Vec<Class>,
    /// Commonest answers that are another label.
    pub confusions: Vec<Confusion>,
    /// Number of answers that no row expects.
    pub no_label: usize,
    /// Commonest of these answers.
    pub no_label_answers: Vec<StrayAnswer>,
}

/// Scores of one label.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
pub struct Class {
    /// Its text.
    pub label: String,
    /// Share of its answers that are right; 0 if it was never answered.
    pub precision: f64,
    /// Share of its rows that are answered right.
    pub recall: f64,
    /// Harmonic mean of both.
    pub f1: f64,
    /// Rows that expect it.
    pub support: usize,
}

/// One label answered for another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Confusion {
    /// The right label.
    pub expected: String,
    /// The answered label.
    pub answer: String,
    /// Number of rows.
    pub count: usize,
}

/// Answer that is no label.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct StrayAnswer {
    /// Its text; of a long one, the start.
    pub answer: String,
    /// Number of rows.
    pub count: usize,
}

/// Returns whether the expected answers of all rows are labels: 2 to 1,000 short lines, with two
/// rows for each on average.
pub fn are_labels<'a>(expected: impl IntoIterator<Item = &'a str>) -> bool {
    are_labels_beside_long(expected.into_iter().map(|text| (text, false)))
}

/// Returns whether the expected answers are labels. Each answer comes with whether it exceeds the token limit.
pub fn are_labels_beside_long<'a>(expected: impl IntoIterator<Item = (&'a str, bool)>) -> bool {
    let mut texts = Texts::default();
    expected.into_iter().for_each(|(text, is_long)| texts.expect(Some(text.trim()), is_long));
    texts.classes().is_some()
}

/// Hash that stands for a text within this process.
pub(crate) type TextId = u64;

/// Returns the id of the part of a text that tells it from every label.
pub(crate) fn label_id(text: &str) -> TextId {
    hash(Label::of(start_of(text.trim())))
}

pub(crate) fn hash(value: impl std::hash::Hash) -> u64 {
    use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}

fn start_of(text: &str) -> &str {
    text.char_indices().nth(Classes::CHARS_MAX + 1).map_or(text, |(end, _)| &text[..end])
}

/// Texts of labels and of wrong answers, in bounded memory.
#[derive(Debug, Default)]
pub(crate) struct Texts {
    rows: usize,
    has_free_text: bool,
    labels: BTreeMap<TextId, String>,
    /// The same for rows whose label exceeds the token limit.
    long_rows: usize,
    long_labels: BTreeMap<TextId, String>,
    /// Number of rows that exceed the token limit and can be no label.
    stray_rows: usize,
    wrong: BTreeMap<TextId, String>,
}

impl Texts {
    /// Adds what a row expects; `None` for a pattern or calls of tools. A stray text that `is_long` for the token
    /// limit belongs to no class, and leaves the other rows their labels.
    pub(crate) fn expect(&mut self, text: Option<&str>, is_long: bool) {
        if is_long && !text.is_some_and(Classes::can_have) {
            self.stray_rows += 1;
            return;
        }
        let (rows, labels) = if is_long {
            (&mut self.long_rows, &mut self.long_labels)
        } else {
            (&mut self.rows, &mut self.labels)
        };
        *rows += 1;
        match text.filter(|it| Classes::can_have(it)) {
            Some(_) if labels.len() > Classes::COUNT_MAX => {}
            Some(text) => _ = labels.entry(label_id(text)).or_insert_with(|| text.into()),
            None => self.has_free_text = true,
        }
    }

    pub(crate) fn add_wrong(&mut self, answer: &str) {
        let may_be_labels = !self.has_free_text && self.labels.len() <= Classes::COUNT_MAX;
        if may_be_labels && self.wrong.len() < STRAYS_MAX {
            self.wrong.entry(label_id(answer)).or_insert_with(|| start_of(answer).into());
        }
    }

    /// Returns the classes, if the rows expect labels. Long lines are stray texts too if they would make too many.
    /// Most rows must have a class, or macro F1 would stand for a small part of the file.
    fn classes(&self) -> Option<BTreeMap<TextId, &String>> {
        let fitting = || self.labels.iter().map(|(id, text)| (*id, text));
        let long = self.long_labels.iter().map(|(id, text)| (*id, text));
        let candidates = [
            (BTreeMap::from_iter(long.chain(fitting())), self.rows + self.long_rows),
            (BTreeMap::from_iter(fitting()), self.rows),
        ];
        let all = self.rows + self.long_rows + self.stray_rows;
        let are_classes = |count, rows| Classes::are_few(count, rows) && 2 * rows > all;
        let found = candidates.into_iter().find(|(it, rows)| are_classes(it.len(), *rows));
        found.filter(|_| !self.has_free_text).map(|(classes, _)| classes)
    }

    /// Scores the rows that were added, each as its expected text, its answer and its verdict.
    pub(crate) fn score(
        &self,
        rows: impl Iterator<Item = (TextId, TextId, bool)>,
    ) -> Option<Labels> {
        let labels = self.classes()?;
        let mut counts = BTreeMap::<&String, Counts>::new();
        let (mut confused, mut strays, mut no_label) = (BTreeMap::new(), BTreeMap::new(), 0);
        for (expected, answer, is_right) in rows {
            let Some(&label) = labels.get(&expected) else { continue };
            let own = counts.entry(label).or_default();
            own.support += 1;
            // The expected text is wrong beside a call of a tool.
            let other = labels.get(&answer).copied().filter(|_| answer != expected);
            if is_right {
                own.right += 1;
            } else if let Some(other) = other {
                counts.entry(other).or_default().mistaken += 1;
                *confused.entry((label, other)).or_default() += 1;
            } else {
                no_label += 1;
                if let Some(text) = self.wrong.get(&answer) {
                    *strays.entry(text).or_default() += 1;
                }
            }
        }
        let mut classes = Vec::from_iter(counts.into_iter().map(|(label, it)| it.class(label)));
        classes.sort_by(|a, b| a.f1.total_cmp(&b.f1));
        let confusions = commonest(confused).map(|((expected, answer), count)| Confusion {
            expected: expected.clone(),
            answer: answer.clone(),
            count,
        });
        let strays = commonest(strays).map(|(it, count)| StrayAnswer { answer: it.clone(), count });
        Some(Labels {
            macro_f1: classes.iter().map(|class| class.f1).sum::<f64>() / classes.len() as f64,
            classes,
            confusions: confusions.collect(),
            no_label,
            no_label_answers: strays.collect(),
        })
    }
}

#[derive(Clone, Copy, Default)]
pub(crate) struct Counts {
    pub(crate) support: usize,
    pub(crate) right: usize,
    /// Rows of other classes that got this label.
    pub(crate) mistaken: usize,
}

impl Counts {
    pub(crate) fn class(self, label: &str) -> Class {
        let Self { support, right, mistaken } = self;
        let share = |all: usize| right as f64 / all.max(1) as f64;
        let (precision, f1) = (share(right + mistaken), 2.0 * share(right + mistaken + support));
        Class { label: label.into(), precision, recall: share(support), f1, support }
    }
}

fn commonest<K>(counts: BTreeMap<K, usize>) -> impl Iterator<Item = (K, usize)> {
    let mut counts = Vec::from_iter(counts);
    counts.sort_by_key(|(_, count)| Reverse(*count));
    counts.into_iter().take(COMMONEST)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_few_labels_among_many_long_answers_make_no_classifier() {
        let labels = ["yes", "no", "yes", "no"].map(|text| (text, false));
        let with_essays = |count| labels.into_iter().chain(vec![("A long\nessay", true); count]);
        assert!(are_labels_beside_long(with_essays(3)));
        assert!(!are_labels_beside_long(with_essays(4)));
    }
}
