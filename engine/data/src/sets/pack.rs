//! Packing: assignment of rows, or parts of rows, to sequences of at most `max_length` tokens. Only
//! lengths are used here. [`crate::MicroBatch`] keeps the examples of a sequence separate.
//!
//! The bins are identical to those of TRL's `pack_dataset`, except that TRL packs every thousand
//! rows separately and this module packs all rows together.

use std::collections::{BTreeMap, VecDeque};

use fleetune_spec::recipe::TruncationMode;

/// A row, or a contiguous part of one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RowSegment {
    /// Index of the row in the store.
    pub(crate) row: u32,
    /// Number of tokens before this part.
    pub(crate) start: u32,
    /// Number of tokens in this part.
    pub(crate) tokens: u32,
}

impl RowSegment {
    /// Returns a whole row.
    pub(crate) fn whole(row: u32, tokens: u32) -> Self {
        Self { row, start: 0, tokens }
    }

    /// Keeps at most `max_length` tokens at one end.
    pub(crate) fn truncated(self, max_length: usize, mode: TruncationMode) -> Self {
        let kept = crate::tokens::kept(self.tokens as usize, max_length, mode);
        Self { start: self.start + kept.start as u32, tokens: kept.len() as u32, ..self }
    }

    /// Splits off at most `tokens` tokens from the start. Returns both parts.
    fn split_off(self, tokens: u32) -> (Self, Self) {
        let head = self.tokens.min(tokens);
        let rest = Self { start: self.start + head, tokens: self.tokens - head, ..self };
        (Self { tokens: head, ..self }, rest)
    }
}

/// Splits rows longer than `max_length` into parts.
pub(crate) fn split(rows: &[RowSegment], max_length: u32) -> Vec<RowSegment> {
    let mut segments = Vec::with_capacity(rows.len());
    for row in rows {
        let mut rest = *row;
        while rest.tokens > 0 {
            let (head, tail) = rest.split_off(max_length);
            segments.push(head);
            rest = tail;
        }
    }
    segments
}

/// Packs with best fit decreasing (arXiv 2404.10830). Longer parts come first. Each part goes into
/// the fullest bin with enough space, and among equally full bins into the one that reached this
/// level first. Parts of equal length keep their order. Parts longer than `max_length` are
/// truncated.
pub(crate) fn best_fit(segments: Vec<RowSegment>, max_length: u32) -> Vec<Vec<RowSegment>> {
    let cut = segments.into_iter().map(|segment| segment.split_off(max_length).0);
    let mut segments: Vec<RowSegment> = cut.filter(|segment| segment.tokens > 0).collect();
    segments.sort_by_key(|segment| std::cmp::Reverse(segment.tokens));
    let mut bins: Vec<Vec<RowSegment>> = Vec::new();
    let mut by_space: BTreeMap<u32, VecDeque<usize>> = BTreeMap::new();
    for segment in segments {
        let (space, bin) = match by_space.range_mut(segment.tokens..).next() {
            Some((space, waiting)) => {
                let space = *space;
                let bin = waiting.pop_front().unwrap_or_default();
                if waiting.is_empty() {
                    by_space.remove(&space);
                }
                (space, bin)
            }
            None => {
                bins.push(Vec::new());
                (max_length, bins.len() - 1)
            }
        };
        bins[bin].push(segment);
        if space > segment.tokens {
            by_space.entry(space - segment.tokens).or_default().push_back(bin);
        }
    }
    bins
}

/// Packs all rows in order and splits a row where a bin is full.
pub(crate) fn wrap(rows: &[RowSegment], max_length: u32) -> Vec<Vec<RowSegment>> {
    let mut bins = vec![Vec::new()];
    let mut space = max_length;
    for row in rows {
        let mut rest = *row;
        while rest.tokens > 0 {
            if space == 0 {
                bins.push(Vec::new());
                space = max_length;
            }
            let (head, tail) = rest.split_off(space);
            space -= head.tokens;
            bins.last_mut().expect("the list starts with one bin").push(head);
            rest = tail;
        }
    }
    bins.retain(|bin| !bin.is_empty());
    bins
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde::Deserialize;

    use super::*;

    /// Result of TRL for rows whose token ids count up from 0 over all rows.
    #[derive(Deserialize)]
    struct Case {
        lengths: Vec<u32>,
        seq_length: u32,
        packed_lens: Vec<u32>,
        first_tokens: Vec<u32>,
        seq_lengths: Option<Vec<Vec<u32>>>,
    }

    fn rows(lengths: &[u32]) -> Vec<RowSegment> {
        lengths.iter().enumerate().map(|(i, n)| RowSegment::whole(i as u32, *n)).collect()
    }

    fn packed(strategy: &str, lengths: &[u32], max_length: u32) -> Vec<Vec<RowSegment>> {
        let rows = rows(lengths);
        match strategy {
            "bfd" => best_fit(rows, max_length),
            "bfd_split" => best_fit(split(&rows, max_length), max_length),
            _ => wrap(&rows, max_length),
        }
    }

    #[test]
    fn bins_are_those_of_trl() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/packing/packing.json");
        let cases: BTreeMap<String, Case> =
            serde_json::from_str(&std::fs::read_to_string(path).unwrap()).unwrap();
        assert_eq!(cases.len(), 18);
        for (name, case) in cases {
            let (_, strategy) = name.split_once('.').unwrap();
            let bins = packed(strategy, &case.lengths, case.seq_length);
            let lengths: Vec<Vec<u32>> =
                bins.iter().map(|bin| bin.iter().map(|segment| segment.tokens).collect()).collect();
            let sums: Vec<u32> = lengths.iter().map(|bin| bin.iter().sum()).collect();
            assert_eq!(sums, case.packed_lens, "{name}");
            if let Some(expected) = case.seq_lengths {
                assert_eq!(lengths, expected, "{name}");
            }
            let before = |row: u32| case.lengths[..row as usize].iter().sum::<u32>();
            let first: Vec<u32> =
                bins.iter().map(|bin| before(bin[0].row) + bin[0].start).collect();
            assert_eq!(first, case.first_tokens, "{name}");
        }
    }

    proptest! {
        #[test]
        fn every_token_is_in_one_bin_and_no_bin_is_too_long(
            lengths in proptest::collection::vec(0u32..50, 0..80),
            max_length in 1u32..40,
            strategy in prop_oneof![Just("bfd_split"), Just("wrapped")],
        ) {
            let bins = packed(strategy, &lengths, max_length);
            let mut seen: Vec<Vec<bool>> = lengths.iter().map(|n| vec![false; *n as usize]).collect();
            for bin in &bins {
                prop_assert!(!bin.is_empty());
                prop_assert!(bin.iter().map(|segment| segment.tokens).sum::<u32>() <= max_length);
                for segment in bin {
                    for at in segment.start..segment.start + segment.tokens {
                        prop_assert!(!std::mem::replace(&mut seen[segment.row as usize][at as usize], true));
                    }
                }
            }
            prop_assert!(seen.iter().flatten().all(|seen| *seen));
        }
    }
}
