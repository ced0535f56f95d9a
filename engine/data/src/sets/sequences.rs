//! Composition of a dataset's sequences: one row, a pair of rows, or a packed bin.

use super::pack::RowSegment;

/// Lists of rows or parts of rows, stored flat.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sequences {
    segments: Vec<RowSegment>,
    ends: Vec<u32>,
}

impl Sequences {
    /// Creates one sequence for each row.
    pub(crate) fn single(rows: Vec<RowSegment>) -> Self {
        Self { ends: (1..=rows.len() as u32).collect(), segments: rows }
    }

    /// Creates one sequence for each pair of rows.
    pub(crate) fn pairs(rows: Vec<RowSegment>) -> Self {
        Self { ends: (1..=rows.len() as u32 / 2).map(|pair| 2 * pair).collect(), segments: rows }
    }

    pub(crate) fn packed(bins: Vec<Vec<RowSegment>>) -> Self {
        let mut sequences = Self::default();
        for bin in bins {
            sequences.segments.extend(bin);
            sequences.ends.push(sequences.segments.len() as u32);
        }
        sequences
    }

    /// Returns the sequences with these indices, in this order. Indices can repeat.
    pub(crate) fn select(&self, sequences: &[u32]) -> Self {
        let mut picked = Self::default();
        for i in sequences {
            picked.segments.extend(self.get(*i as usize));
            picked.ends.push(picked.segments.len() as u32);
        }
        picked
    }

    pub(crate) fn len(&self) -> usize {
        self.ends.len()
    }

    pub(crate) fn get(&self, i: usize) -> &[RowSegment] {
        let start = i.checked_sub(1).map_or(0, |before| self.ends[before]);
        &self.segments[start as usize..self.ends[i] as usize]
    }

    pub(crate) fn segments(&self) -> &[RowSegment] {
        &self.segments
    }

    /// Adds the composition of the sequences to a hash of the rows.
    pub(crate) fn hash_into(&self, hasher: &mut blake3::Hasher) {
        for piece in &self.segments {
            for number in [piece.row, piece.start, piece.tokens] {
                hasher.update(&number.to_le_bytes());
            }
        }
        for end in &self.ends {
            hasher.update(&end.to_le_bytes());
        }
    }
}
