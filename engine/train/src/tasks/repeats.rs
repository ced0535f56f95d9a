//! Prompts that several rows of an evaluation have. Each is answered once.

use std::collections::HashMap;

use fleetune_data::internal::PromptId;

/// Place of a row among those with its prompt.
#[derive(Clone, Copy, Debug)]
pub(super) struct Repeat {
    pub(super) prompt: PromptId,
    pub(super) is_first: bool,
    pub(super) is_last: bool,
}

/// The repeated prompts of a file.
#[derive(Debug, Default)]
pub(super) struct Repeats {
    /// Indices of the first and the last row of each.
    spans: HashMap<PromptId, (usize, usize)>,
    /// Number of rows that have the prompt of an earlier one.
    pub(super) later_rows: usize,
}

impl Repeats {
    /// Finds them among the prompts of rows, each with the index of its row.
    pub(super) fn of(mut rows: Vec<(PromptId, usize)>) -> Self {
        rows.sort_unstable();
        let mut all = Self::default();
        for own in rows.chunk_by(|a, b| a.0 == b.0) {
            if let [(prompt, first), .., (_, last)] = own {
                all.spans.insert(*prompt, (*first, *last));
                all.later_rows += own.len() - 1;
            }
        }
        all
    }

    /// Returns the place of the row with this index; `None` if no other row has its `prompt`.
    pub(super) fn at(&self, row: usize, prompt: PromptId) -> Option<Repeat> {
        let (first, last) = *self.spans.get(&prompt)?;
        Some(Repeat { prompt, is_first: row == first, is_last: row == last })
    }
}
