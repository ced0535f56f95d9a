//! Rows by their prompts. The rows of one prompt have the same answer, so they are one draw.

use std::num::NonZeroUsize;

/// Division of rows, by their indices, into those of each prompt.
pub(crate) struct Prompts {
    /// First row of each prompt, ascending.
    pub(crate) firsts: Vec<usize>,
    /// For each row, the next one with its prompt.
    next: Vec<Option<NonZeroUsize>>,
}

impl Prompts {
    /// Divides rows by the hashes of their prompts.
    pub(crate) fn of(hashes: impl Iterator<Item = u64>) -> Self {
        let mut rows: Vec<(u64, usize)> = hashes.zip(0..).collect();
        rows.sort_unstable();
        let (mut firsts, mut next) = (Vec::new(), vec![None; rows.len()]);
        for own in rows.chunk_by(|a, b| a.0 == b.0) {
            firsts.push(own[0].1);
            for pair in own.windows(2) {
                next[pair[0].1] = NonZeroUsize::new(pair[1].1);
            }
        }
        firsts.sort_unstable();
        Self { firsts, next }
    }

    pub(crate) fn count(&self) -> usize {
        self.firsts.len()
    }

    pub(crate) fn rows(&self) -> usize {
        self.next.len()
    }

    pub(crate) fn have_repeats(&self) -> bool {
        self.count() < self.rows()
    }

    /// Iterates over the rows of the prompt with this `first` row.
    pub(crate) fn rows_of(&self, first: usize) -> impl Iterator<Item = usize> {
        std::iter::successors(Some(first), move |row| self.next[*row].map(NonZeroUsize::get))
    }

    /// Returns the number of rows that weigh as one independent draw: Kish's design effect if the
    /// rows of a prompt agree, and else an upper bound. It is exactly 1 without repeats.
    pub(crate) fn rows_per_draw(&self) -> f64 {
        let squares = self.firsts.iter().map(|first| self.rows_of(*first).count().pow(2));
        squares.sum::<usize>() as f64 / self.rows() as f64
    }
}
