//! The classes that the rows of a training teach, which its result keeps.

use std::collections::BTreeMap;

use fleetune_spec::Notice;
use fleetune_spec::labels::{Label, LabelSet};
use fleetune_spec::recipe::RowLayout;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::filled::Filled;
use super::{Parser, labels};
use crate::class_codes::names_answer;
use crate::rows::features::ClassNames;

/// Fewest rows with one answer that chance does not explain.
const SORTED_ROWS_MIN: usize = 10;

/// Classes of the rows of some files.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Taught {
    /// Their answers; empty if these are free text.
    pub(crate) classes: Vec<String>,
    /// The answer of all rows, if they have only one and it is a label. Rules up to version 0.8 find none.
    #[serde(default)]
    pub(crate) single_class: Option<String>,
    /// Names of their codes, if a file or an earlier stage stores any.
    pub(crate) class_names: Option<ClassNames>,
    /// Whether any answer is a list, which is learned as JSON.
    pub(crate) has_lists: bool,
    /// The answer and the number of the rows, if a limit ended the reading and all have the same.
    pub(crate) only_answer: Option<(String, usize)>,
}

impl Taught {
    /// Returns a warning if the rows that `max_samples` takes look like the start of a sorted file.
    pub(crate) fn limit_warning(&self) -> Option<Notice> {
        let (answer, rows) = self.only_answer.as_ref()?;
        (*rows >= SORTED_ROWS_MIN).then(|| {
            Notice::warning(format!(
                "`max_samples` takes the first rows, and all {rows} have the answer `{answer}`; \
                 if the file is sorted, shuffle it"
            ))
        })
    }

    /// Returns the keys for the result of a run with `layout`. One that names no answer gets no
    /// classes, so that its format stays the usual one, which agents of all versions read.
    pub(crate) fn after(&self, layout: &RowLayout) -> RowLayout {
        let mut keys = RowLayout::default();
        if self.has_lists || layout.list_answers.is_some() {
            keys.list_answers = Some(self.has_lists);
        }
        if !names_answer(layout) {
            return keys;
        }
        keys.class_names.clone_from(&self.class_names);
        // After earlier classes, a single label is a class too.
        let has_earlier = layout.classes.as_ref().is_some_and(|it| !it.is_empty());
        let single = self.single_class.as_ref().filter(|_| has_earlier);
        keys.classes = if self.classes.is_empty() && single.is_none() {
            layout.classes.as_ref().map(|_| Vec::new())
        } else {
            let all = layout.classes.iter().flatten().chain(&self.classes).chain(single);
            let all = BTreeMap::from_iter(all.map(|name| (Label::of(name), name.clone())));
            Some(all.into_values().collect())
        };
        keys
    }
}

/// Returns the single answer of a row with standard names, if it is a text.
pub(super) fn answer_of(row: &Map<String, Value>, filled: &Filled) -> Option<String> {
    let templated = filled.answer.as_ref().map(|answer| answer.text.as_str());
    let named = filled.label.as_ref().and_then(|(_, name)| name.as_str());
    let written = || RowLayout::ANSWERS.iter().find_map(|name| row.get(*name)?.as_str());
    templated.or(named).or_else(written).map(str::to_owned)
}

impl Parser {
    /// Counts the answer of a row that is learned.
    pub(super) fn count_answer(&mut self, answer: &str) {
        if labels::set_filter(&self.settings).is_some_and(|it| it.is_whole_answer) {
            for label in LabelSet::of_reply(answer).labels() {
                self.classes.add(label.as_str());
            }
        } else {
            self.classes.add(answer);
        }
    }

    /// Returns a note if the rows so far spell one label in two ways.
    pub(crate) fn spellings_note(&self) -> Option<String> {
        let (first, second) = self.classes.mixed_spellings()?;
        Some(format!(
            "`{first}` and `{second}` are one label, but are learned as two answers; spell them \
             alike, or name the labels in `id2label`"
        ))
    }
}
