//! Held-out rows that also occur in the training rows, and so flatter the held-out loss.

use std::collections::{HashMap, HashSet};

use super::dataset::Dataset;
use crate::Result;

/// Counts the sequences of `held_out` whose tokens equal those of a sequence of `train`. Both are
/// lists of indices into an unpacked data set.
pub(super) fn count(
    (train, trained): (&Dataset, impl Iterator<Item = usize>),
    (held_out, held): (&Dataset, impl Iterator<Item = usize>),
) -> Result<u64> {
    let (mut lengths, mut copies) = (HashSet::new(), HashMap::new());
    for i in held {
        lengths.insert(held_out.tokens_of(i));
        *copies.entry(hash(held_out, i)?).or_insert(0) += 1;
    }
    let mut count = 0;
    for i in trained.filter(|i| lengths.contains(&train.tokens_of(*i))) {
        count += copies.remove(&hash(train, i)?).unwrap_or(0);
    }
    Ok(count)
}

fn hash(dataset: &Dataset, sequence: usize) -> Result<blake3::Hash> {
    let mut bytes = Vec::new();
    for row in dataset.sequence(sequence)? {
        bytes.extend(row.input_ids.len().to_le_bytes());
        bytes.extend(row.input_ids.iter().flat_map(|id| id.to_le_bytes()));
    }
    Ok(blake3::hash(&bytes))
}

/// Returns the warning for the user; `None` if no row occurs twice.
pub(super) fn note(count: u64, held: usize) -> Option<String> {
    (count > 0).then(|| {
        format!(
            "{count} of {held} held-out rows also occur in the training rows, so the held-out loss is too good; \
             remove them from one side"
        )
    })
}
