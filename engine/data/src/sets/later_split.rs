//! Split of a stage that continues earlier ones. Their held-out rows stay held out, the rows that they have learned
//! stay in training, and only the new rows are drawn from.

use std::fmt::Debug;

use fleetune_spec::Notice;

use super::dataset::Dataset;
use super::overlap::RowIds;
use super::split::Split;
use crate::encoding::prompt_id::PromptId;

/// Record of the stages before a run.
pub trait EarlierPrompts: Debug + Sync {
    /// Returns whether they have learned a prompt or an image. For [`PromptId::held_out`], whether they have held
    /// the prompt out.
    fn contains(&self, prompt: PromptId) -> bool;
}

/// All that decides a split, beside the recipe and the rows.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Splitting<'a> {
    pub(crate) rule: Split,
    pub(crate) earlier: Option<&'a dyn EarlierPrompts>,
}

impl From<Split> for Splitting<'_> {
    fn from(rule: Split) -> Self {
        Self { rule, earlier: None }
    }
}

/// Use that earlier stages have made of a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Past {
    Learned,
    HeldOut,
    New,
}

/// Returns the past of each sequence of a dataset that is not packed.
pub(super) fn pasts(rows: &Dataset, earlier: &dyn EarlierPrompts) -> Vec<Past> {
    let are_learned = RowIds::of(rows).are_trained(|id| earlier.contains(id));
    let past = |(prompt, is_learned): (PromptId, bool)| {
        if is_learned {
            Past::Learned
        } else if earlier.contains(prompt.held_out()) {
            Past::HeldOut
        } else {
            Past::New
        }
    };
    rows.prompt_ids().zip(are_learned).map(past).collect()
}

/// Plan of a split of rows with a past.
#[derive(Debug)]
pub(super) struct LaterSplit {
    /// Whether each row stays held out.
    pub(super) kept: Vec<bool>,
    /// Rows to draw from.
    pub(super) new: Vec<u32>,
    /// Number of them to draw, at most half.
    pub(super) drawn: usize,
}

impl LaterSplit {
    /// Plans a split that asks for `wanted` rows, which are fewer than all. Returns `None` if the past changes
    /// nothing, or leaves no row to hold out.
    pub(super) fn of(pasts: &[Past], wanted: usize) -> Option<Self> {
        let rows = pasts.len();
        let held_before = pasts.iter().filter(|it| **it == Past::HeldOut).count();
        // Data that is mostly the earlier validation set is meant to be trained on.
        let keeps = held_before <= wanted.max(rows / 2);
        let kept = Vec::from_iter(pasts.iter().map(|it| keeps && *it == Past::HeldOut));
        let is_new = |row: &u32| pasts[*row as usize] != Past::Learned && !kept[*row as usize];
        let new = Vec::from_iter((0..rows as u32).filter(is_new));
        let kept_rows = if keeps { held_before } else { 0 };
        // New rows get their share even if the kept ones fill the set, or new classes would go unmeasured.
        let share = (wanted * new.len() + rows / 2) / rows;
        let drawn = share.max(wanted.saturating_sub(kept_rows)).min(new.len() / 2);
        (new.len() < rows && kept_rows + drawn > 0).then_some(Self { kept, new, drawn })
    }

    /// Describes the split, once `held` rows are held out.
    pub(super) fn notice(&self, held: usize) -> Notice {
        let kept = self.kept.iter().filter(|it| **it).count();
        Notice::note(format!(
            "`test_split_size` holds out no row that an earlier stage has learned; validation rows \
             kept from earlier stages: {kept}, new ones: {}",
            held - kept
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the numbers of kept and of drawn rows, for so many learned, held-out and new ones.
    fn plan([learned, held, new]: [usize; 3], wanted: usize) -> Option<(usize, usize)> {
        let pasts = [vec![Past::Learned; learned], vec![Past::HeldOut; held], vec![Past::New; new]];
        let split = LaterSplit::of(&pasts.concat(), wanted)?;
        assert!(split.new.iter().all(|row| *row as usize >= learned));
        Some((split.kept.iter().filter(|it| **it).count(), split.drawn))
    }

    #[test]
    fn earlier_validation_rows_stay_and_new_rows_get_their_share() {
        assert_eq!(plan([90, 10, 100], 20), Some((10, 10)));
        assert_eq!(plan([90, 10, 100], 10), Some((10, 5)));
        assert_eq!(plan([90, 10, 0], 10), Some((10, 0)));
        assert_eq!(plan([100, 0, 100], 20), Some((0, 20)));
    }

    #[test]
    fn most_new_rows_are_trained_on_and_some_row_is_held_out() {
        assert_eq!(plan([1000, 0, 5], 100), Some((0, 2)));
        for rows in [[0, 0, 20], [20, 0, 0], [20, 0, 1], [0, 20, 0]] {
            assert_eq!(plan(rows, 4), None, "{rows:?}");
        }
    }
}
