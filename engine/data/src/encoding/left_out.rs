//! Correspondence between the rows of files and the examples and sequences that they give.
//!
//! ```text
//!   rows ─ without the unusable ─▶ examples ─ with a row for each rewritten turn ─▶ sequences
//! ```

use std::ops::Range;

use serde::{Deserialize, Serialize};

/// Rows of the files that do not give exactly one sequence. All lists ascend.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct LeftOut {
    /// Indices of the rows that are left out before they are tokenised.
    pub(super) unused: Vec<u64>,
    /// Indices of those that are too long, among the tokenised rows.
    dropped: Vec<u64>,
    /// Indices of the sequences that belong to the same example as the one before.
    further: Vec<u64>,
    /// Indices of the examples that have only the sequences of earlier turns.
    partial: Vec<u64>,
}

impl LeftOut {
    /// Records the `sequences` of the next tokenised row. The first of them `has_end` of that row.
    pub(super) fn add(&mut self, sequences: Range<u64>, has_end: bool) {
        let example = sequences.start - self.further.len() as u64;
        if sequences.is_empty() {
            self.dropped.push(example + self.dropped.len() as u64);
        } else if !has_end {
            self.partial.push(example);
        }
        self.further.extend(sequences.skip(1));
    }

    /// Returns the index of the example that a row of the files gives.
    pub(crate) fn example_of_row(&self, row: u64) -> Option<usize> {
        let without = |gone: &[u64], row: u64| Some(row - gone.binary_search(&row).err()? as u64);
        without(&self.dropped, without(&self.unused, row)?).map(|index| index as usize)
    }

    /// Returns the index of the example to which a sequence belongs, before any are selected or packed.
    pub(crate) fn example_of_sequence(&self, sequence: usize) -> usize {
        sequence - self.further.partition_point(|it| *it <= sequence as u64)
    }

    /// Returns whether the last turn of an example was too long, and only earlier ones are learned.
    pub(crate) fn is_partial(&self, example: usize) -> bool {
        self.partial.binary_search(&(example as u64)).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_and_sequences_lead_to_the_same_examples() {
        let mut left_out = LeftOut { unused: vec![1], ..LeftOut::default() };
        for (sequences, has_end) in [(0..3, true), (3..3, false), (3..5, false), (5..6, true)] {
            left_out.add(sequences, has_end);
        }
        let of_rows = [0, 1, 2, 3, 4].map(|row| left_out.example_of_row(row));
        assert_eq!(of_rows, [Some(0), None, None, Some(1), Some(2)]);
        let of_sequences = [0, 1, 2, 3, 4, 5].map(|it| left_out.example_of_sequence(it));
        assert_eq!(of_sequences, [0, 0, 0, 1, 1, 2]);
        assert_eq!([0, 1, 2].map(|it| left_out.is_partial(it)), [false, true, false]);
    }
}
