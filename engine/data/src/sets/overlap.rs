//! Held-out rows that also occur in the training rows, and so flatter the held-out loss or reward.

use std::collections::{HashMap, HashSet};

use super::dataset::Dataset;
use crate::Result;
use crate::reading::Reading;

/// Returns a warning with the number of sequences of `held_out` whose tokens equal those of one of
/// the sequences `trained` of `train`; `None` if there is none. Neither data set is packed.
pub(crate) fn note(
    train: &Dataset,
    trained: &[u32],
    held_out: &Dataset,
    reading: Reading,
) -> Result<Option<String>> {
    let (mut lengths, mut copies) = (HashSet::new(), HashMap::new());
    for i in 0..held_out.len() {
        lengths.insert(held_out.tokens_of(i));
        *copies.entry(hash(held_out, i)?).or_insert(0_u64) += 1;
    }
    let mut count = 0;
    for i in trained.iter().map(|i| *i as usize).filter(|i| lengths.contains(&train.tokens_of(*i)))
    {
        count += copies.remove(&hash(train, i)?).unwrap_or(0);
    }
    let rows = held_out.len();
    let measure = if reading.is_prompts() { "reward" } else { "loss" };
    Ok((count > 0).then(|| {
        format!(
            "{count} of {rows} held-out rows also occur in the training rows, so the held-out {measure} is too good; \
             remove them from one side"
        )
    }))
}

fn hash(dataset: &Dataset, sequence: usize) -> Result<blake3::Hash> {
    let rows = dataset.rows(sequence)?;
    Ok(rows.iter().fold([0; 32], |before, row| row.view().hash_after(&before)).into())
}
