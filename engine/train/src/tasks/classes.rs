//! Classes of an evaluation, among which the likeliest one answers a row.

use std::collections::BTreeMap;
use std::iter::repeat_n;

use fleetune_analysis::are_labels;
use fleetune_data::encoding::choices::AnswerForm;
use fleetune_shared::labels::{Classes, Label};

use super::item::{ClassChoices, Expected, Item, Texts};
use crate::{EngineError, Result};

/// Number of rows that expect each text.
#[derive(Debug, Default)]
pub(super) struct LabelCounts(BTreeMap<String, usize>);

impl LabelCounts {
    pub(super) fn add(&mut self, item: &Item) {
        if let Some(text) = expected_label(item).filter(|_| self.0.len() <= Classes::COUNT_MAX) {
            *self.0.entry(text.trim().to_owned()).or_default() += 1;
        }
    }
}

/// Each class with its spelling. The order does not depend on that of the rows.
#[derive(Debug)]
pub(super) struct ClassList {
    spellings: BTreeMap<Label, String>,
    /// Whether one class begins another, which can then win only if the ends count.
    need_ends: bool,
}

impl ClassList {
    /// Returns the classes that training has `taught`, and those that any row of the file expects.
    ///
    /// # Errors
    /// If the rows expect no labels.
    pub(super) fn of(LabelCounts(counts): &LabelCounts, taught: &[String]) -> Result<Self> {
        let expected = counts.iter().flat_map(|(text, count)| repeat_n(text.as_str(), *count));
        // A few rows suffice if the classes are known.
        let known = taught.iter().flat_map(|text| repeat_n(text.as_str(), 2));
        if counts.is_empty() || !are_labels(expected.chain(known)) {
            return Err(EngineError::input(
                "the likeliest class needs rows that each expect one label: 2 to 1,000 different \
                 short lines, with two rows for each on average; give other rows their `choices`",
            ));
        }
        // The spelling of training comes last, and so stays.
        let all = counts.keys().chain(taught).map(|text| (Label::of(text), text.trim().to_owned()));
        let spellings = BTreeMap::from_iter(all);
        Ok(Self { need_ends: one_begins_another(spellings.values()), spellings })
    }

    /// Returns the classes as the choices of a row, if it expects one of them.
    pub(super) fn choices_of(&self, item: &Item) -> Option<ClassChoices> {
        let expected = expected_label(item)?;
        let label = Label::of(expected);
        let context = item.question.clone()?;
        let gap = item.gap_before_choice(&context, Some(expected));
        let texts = Texts::Choices {
            context,
            choices: self.spellings.values().cloned().collect(),
            answer: self.spellings.keys().position(|class| *class == label)?,
        };
        let (before, after) = expected.split_once(expected.trim())?;
        let (before, after) = ([gap, before].concat(), after.to_owned());
        Some(ClassChoices { texts, form: AnswerForm { before, after, has_end: self.need_ends } })
    }
}

fn one_begins_another<'a>(texts: impl Iterator<Item = &'a String>) -> bool {
    let mut texts = Vec::from_iter(texts);
    texts.sort();
    texts.windows(2).any(|pair| pair[1].starts_with(pair[0].as_str()))
}

fn expected_label(item: &Item) -> Option<&str> {
    match &item.expected {
        Some(Expected::Message(it)) if it["tool_calls"].get(0).is_none() => it["content"].as_str(),
        _ => None,
    }
}
