//! Prompts that several rows of an evaluation have. Each is answered once.

use std::collections::HashMap;

use fleetune_data::encoding::prompt_id::PromptId;

/// Place of a row among those with its prompt.
#[derive(Clone, Copy, Debug)]
pub(super) struct Repeat {
    pub(super) prompt: PromptId,
    pub(super) is_last: bool,
    /// Bound of the tokens of the longest answer that these rows expect.
    pub(super) answer_tokens_max: usize,
}

/// The repeated prompts of a file.
#[derive(Debug, Default)]
pub(super) struct Repeats {
    /// Index of the last row of each, and its [`Repeat::answer_tokens_max`].
    last_rows: HashMap<PromptId, (usize, usize)>,
    /// Number of rows that have the prompt of an earlier one.
    pub(super) later_rows: usize,
}

impl Repeats {
    /// Finds them among the prompts of rows, each with the index of its row and the bound of its answer.
    pub(super) fn of(mut rows: Vec<(PromptId, usize, usize)>) -> Self {
        rows.sort_unstable();
        let mut all = Self::default();
        for own in rows.chunk_by(|a, b| a.0 == b.0) {
            if let [_, .., (prompt, last, _)] = own {
                let longest = own.iter().map(|it| it.2).max().unwrap_or(0);
                all.last_rows.insert(*prompt, (*last, longest));
                all.later_rows += own.len() - 1;
            }
        }
        all
    }

    /// Returns the place of the row with this index; `None` if no other row has its `prompt`.
    pub(super) fn at(&self, row: usize, prompt: PromptId) -> Option<Repeat> {
        let (last, answer_tokens_max) = *self.last_rows.get(&prompt)?;
        Some(Repeat { prompt, is_last: row == last, answer_tokens_max })
    }
}
