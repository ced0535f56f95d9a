//! The leaders that have written a log. Their list outlasts compaction, so two logs can be compared
//! without their entries.
//!
//! Raft identifies an entry by its index and term. A member that starts from an old copy of its disk
//! votes twice, so a term can have two leaders. Each leader therefore puts a random tag into the
//! first entry of its term.

use raft::prelude::Entry;
use serde::{Deserialize, Serialize};

/// Number of terms that a snapshot remembers.
const RUNS_MAX: usize = 1024;

/// Consecutive entries of one leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Run {
    /// Index of the first entry that is known.
    pub(super) first: u64,
    pub(super) term: u64,
    /// 0 if it is unknown.
    pub(super) tag: u64,
}

impl Run {
    /// Returns whether two leaders have written in the same term.
    pub(super) fn is_rival_of(self, other: Self) -> bool {
        self.term == other.term && self.tag != other.tag && self.tag != 0 && other.tag != 0
    }
}

/// Origin of the entries from some index up to `last`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Lineage {
    /// In the order of the log. None begins after `last`.
    pub(super) runs: Vec<Run>,
    pub(super) last: u64,
}

impl Lineage {
    /// Returns the lineage of a log of which only the last position is known.
    pub(super) fn at(index: u64, term: u64) -> Self {
        let run = (term > 0).then_some(Run { first: index, term, tag: 0 });
        Self { runs: run.into_iter().collect(), last: index }
    }

    /// Adds consecutive entries. They replace those from the index of the first one on.
    pub(super) fn append<'a>(&mut self, entries: impl IntoIterator<Item = &'a Entry>) {
        for Entry { index, term, context, .. } in entries {
            while self.runs.pop_if(|run| run.first >= *index).is_some() {}
            if self.last_term() != *term {
                let tag = context[..].try_into().map_or(0, u64::from_be_bytes);
                self.runs.push(Run { first: *index, term: *term, tag });
            }
            self.last = *index;
        }
    }

    pub(super) fn last_term(&self) -> u64 {
        self.runs.last().map_or(0, |run| run.term)
    }

    fn runs_up_to(&self, index: u64) -> &[Run] {
        &self.runs[..self.runs.partition_point(|run| run.first <= index)]
    }

    /// Returns the part that a snapshot of entry `index` keeps.
    pub(super) fn up_to(&self, index: u64) -> Self {
        let runs = self.runs_up_to(index);
        let runs = runs[runs.len().saturating_sub(RUNS_MAX)..].to_vec();
        Self { runs, last: self.last.min(index) }
    }

    /// Returns the part from the run of entry `index` on.
    pub(super) fn since(&self, index: u64) -> Self {
        let runs = self.runs[self.runs_up_to(index).len().saturating_sub(1)..].to_vec();
        Self { runs, last: self.last }
    }

    /// Returns the runs of both logs at each common index at which either begins one.
    pub(super) fn pairs<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = (u64, Run, Run)> {
        let starts = self.runs.iter().chain(&other.runs).map(|run| run.first);
        starts.filter(|index| *index <= self.last.min(other.last)).filter_map(|index| {
            Some((index, *self.runs_up_to(index).last()?, *other.runs_up_to(index).last()?))
        })
    }

    /// Returns the lowest index at which the logs are known to have different entries.
    pub(super) fn first_difference(&self, other: &Self) -> Option<u64> {
        let differing = self.pairs(other).filter(|(_, a, b)| a.term != b.term || a.is_rival_of(*b));
        // Terms never fall within a log, which also tells apart lineages that do not overlap.
        let apart = [(self, other), (other, self)].into_iter().filter_map(|(short, long)| {
            let run = long.runs.first()?;
            (short.last < run.first && short.last_term() > run.term).then_some(short.last)
        });
        differing.map(|(index, ..)| index).chain(apart).min()
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _};
    use rand_chacha::ChaCha8Rng;

    use super::*;

    fn grow(mut log: Vec<Entry>, random: &mut ChaCha8Rng) -> Vec<Entry> {
        for _ in 0..random.random_range(0..4) {
            let term = log.last().map_or(0, |it| it.term) + random.random_range(1..3);
            let mut tag = random.random::<u64>().to_be_bytes().to_vec();
            for _ in 0..random.random_range(1..4) {
                let (index, context) = (log.len() as u64 + 1, std::mem::take(&mut tag).into());
                log.push(Entry { index, term, context, ..Entry::default() });
            }
        }
        log
    }

    #[test]
    fn lineages_differ_where_their_logs_do() {
        let random = &mut ChaCha8Rng::seed_from_u64(1);
        for _ in 0..1_000 {
            let trunk = grow(Vec::new(), random);
            let cut = random.random_range(0..=trunk.len());
            let (a, b) = (grow(trunk[..cut].to_vec(), random), grow(trunk, random));
            let expected = a.iter().zip(&b).find(|(a, b)| a != b).map(|(a, _)| a.index);
            let (mut of_a, mut of_b) = (Lineage::default(), Lineage::default());
            of_a.append(&a);
            of_b.append(&b);
            assert_eq!(of_a.first_difference(&of_b), expected);
            let part = of_a.since(random.random_range(0..9)).up_to(random.random_range(0..20));
            if let Some(found) = of_b.first_difference(&part) {
                assert!(expected.is_some_and(|first| first <= found));
            }
            if let Some(index) = expected {
                of_a.append(&b[index as usize - 1..]);
                assert_eq!(of_a, of_b);
            }
        }
    }

    #[test]
    fn a_short_log_of_a_later_term_differs_from_a_compacted_one() {
        assert_eq!(Lineage::at(5, 3).first_difference(&Lineage::at(90, 2)), Some(5));
        assert_eq!(Lineage::at(5, 2).first_difference(&Lineage::at(90, 2)), None);
    }
}
