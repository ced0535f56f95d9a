//! Facts about all tasks of a file, which one pass collects without keeping the tasks.

use std::collections::BTreeSet;

use super::item::Item;

#[derive(Debug, Default)]
pub(super) struct Survey {
    pub(super) rows: usize,
    /// Hash of the rows, in their order.
    pub(super) digest: blake3::Hasher,
    /// Expected tokens of the longest task.
    pub(super) tokens_max: u32,
    /// Whether a row other than a training row expects an answer.
    pub(super) has_graded_questions: bool,
    /// Whether a row gives only its loss beside such questions.
    pub(super) has_loss_rows: bool,
    /// Message about the first row that measures nothing without rewards.
    pub(super) ungraded: Option<String>,
    pub(super) first_question: Option<Item>,
    /// Columns that rewards get.
    pub(super) columns: BTreeSet<String>,
    unread_columns: BTreeSet<String>,
    training_answers: usize,
}

impl Survey {
    pub(super) fn add(&mut self, item: Item) {
        self.rows += 1;
        self.digest.update(item.hash.as_bytes());
        self.tokens_max = self.tokens_max.max(item.tokens());
        self.has_graded_questions |= item.expected.is_some() && !item.is_training_row;
        self.training_answers += usize::from(item.expected.is_some() && item.is_training_row);
        self.has_loss_rows |= item.has_loss() && (item.is_training_row || item.question.is_none());
        self.columns.extend(item.columns.keys().cloned());
        self.unread_columns.extend(item.unread.iter().cloned());
        if self.ungraded.is_none() {
            self.ungraded = item.check_graded().err();
        }
        if self.first_question.is_none() && item.question.is_some() {
            self.first_question = Some(item);
        }
    }

    /// Leaves a training row only its loss if it expects no answer, or if other rows do.
    pub(super) fn restrict(&self, item: Item) -> Item {
        if item.is_training_row && (self.has_graded_questions || item.expected.is_none()) {
            return Item { question: None, expected: None, ..item };
        }
        item
    }

    /// Returns notes about columns and answers that an evaluation without rewards does not use.
    pub(super) fn notes(&self) -> Vec<String> {
        let mut notes = Vec::new();
        let names = Vec::from_iter(self.unread_columns.iter().map(String::as_str)).join("`, `");
        if !names.is_empty() {
            notes.push(format!("columns of the tasks that are not in any prompt: `{names}`"));
        }
        if self.has_graded_questions && self.training_answers > 0 {
            notes.push(format!(
                "training rows that give only their loss: {}; `exact_match` is that of the rows \
                 with `answer` or `pattern`",
                self.training_answers
            ));
        }
        notes
    }
}
