//! Limit of the passes of a data set whose rows share prompts, and a pass that reaches it.

use super::prompt_groups::{self, PassSize, Sequence};
use super::sub_batch;
use crate::batch::TokenBatch;
use crate::{Dataset, Result};

/// Sequences from which the saving is judged, in whole steps.
const SAMPLED_SEQUENCES: usize = 256;
/// Sharing must save one in so many tokens. Less is not worth the gathering of keys.
const TOKENS_PER_SAVED: usize = 10;

/// Passes that share prompts. Their limit is the size of a known pass, so a trial of it covers all.
#[derive(Clone, Debug)]
pub(super) struct SharedPasses {
    limit: PassSize,
    /// Sequences of that pass.
    largest: Vec<usize>,
    /// Tokens that each of its rows borrows, except the first.
    common: usize,
}

impl SharedPasses {
    /// Plans passes within `budget` for steps of `count` sequences, which alone compute `sizes` tokens.
    pub(super) fn within(
        budget: PassSize,
        data: &Dataset,
        sizes: &[usize],
        count: usize,
    ) -> Result<Self> {
        let common = common_prompt(data)?;
        let tails = Vec::from_iter(sizes.iter().map(|size| size - common));
        let largest = sub_batch::largest(&tails, count, budget.tokens - common);
        let tokens = common + largest.iter().map(|i| tails[*i]).sum::<usize>();
        Ok(Self { limit: PassSize { tokens, ..budget }, largest, common })
    }

    /// Plans passes within `limit`, whose tokens are those of the whole sequences `largest`.
    pub(super) fn up_to(largest: Vec<usize>, limit: PassSize) -> Self {
        Self { limit, largest, common: 0 }
    }

    /// Returns the passes of a step.
    pub(super) fn of(&self, data: &Dataset, step: &[usize]) -> Result<Vec<TokenBatch>> {
        Ok(prompt_groups::passes(read(data, step)?, self.limit))
    }

    /// Returns a pass that no other exceeds in computed tokens.
    pub(super) fn largest(&self, data: &Dataset) -> Result<TokenBatch> {
        if self.common == 0 {
            return data.batch(&self.largest);
        }
        let mut batch = TokenBatch::empty();
        prompt_groups::push_sequences(&mut batch, read(data, &self.largest)?, self.common);
        Ok(batch)
    }
}

/// Returns whether passes within `budget` save enough in evenly spaced ones of `steps`.
pub(super) fn saves_enough(
    budget: PassSize,
    data: &Dataset,
    sizes: &[usize],
    steps: std::slice::Chunks<'_, usize>,
) -> Result<bool> {
    let (mut alone, mut shared) = (0_usize, 0_usize);
    for step in steps.step_by(data.len().div_ceil(SAMPLED_SEQUENCES).max(1)) {
        let passes = prompt_groups::passes(read(data, step)?, budget);
        alone += step.iter().map(|i| sizes[*i]).sum::<usize>();
        shared += passes.iter().map(|pass| pass.tokens_computed()).sum::<usize>();
    }
    Ok(alone.saturating_sub(shared) * TOKENS_PER_SAVED >= alone.max(1))
}

fn read(data: &Dataset, sequences: &[usize]) -> Result<Vec<Sequence>> {
    sequences.iter().map(|i| data.rows(*i).map(|rows| (*i, rows))).collect()
}

/// Returns the tokens that any row can borrow from any other; 0 if a sequence has several rows.
fn common_prompt(data: &Dataset) -> Result<usize> {
    let (first, mut common) = (data.rows(0)?, usize::MAX);
    for i in 0..data.len() {
        let rows = data.rows(i)?;
        let [row] = &rows[..] else { return Ok(0) };
        common = common.min(row.begins_with(&first[0]));
    }
    Ok(common)
}
