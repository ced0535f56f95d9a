//! Keys that choose the held-out rows: a sample of the validation split, or of the training rows.

use super::draft::Draft;
use super::table::Column;
use crate::output::thousands;
use crate::recipe::HeldOutSplit;

/// Keys by which the user chooses the held-out rows.
pub(super) const KEYS: [&str; 2] = ["test_split_size", "eval_dataset"];
/// Number of held-out rows above which evaluations would take much of the run.
const ROWS_MAX: u64 = 500;
/// Held-out rows for an average class, if the data can spare them.
const CLASS_ROWS: u64 = 3;
/// The same for all classes but the largest together. Only their rows tell a result from the trivial answer.
const OTHER_ROWS: u64 = 4;

/// Returns the most rows that are held out.
pub(super) fn rows_max(label: Option<&Column>) -> u64 {
    ROWS_MAX.max(label.map_or(0, |it| CLASS_ROWS * it.counts.len() as u64))
}

/// Holds out up to `most` of a split's `rows`, and returns their number.
pub(super) fn of_split(draft: &mut Draft, split: HeldOutSplit, rows: u64, most: u64) -> u64 {
    draft.put("eval_dataset", split.set, "");
    draft.put("eval_dataset_split", split.name, "rows that are not trained on");
    if rows > most {
        draft.put("max_eval_samples", most, "a random sample of them");
    }
    rows.min(most)
}

/// Replaces the proposed choice by the placeholder with which a draft begins.
pub(super) fn withdraw(draft: &mut Draft) {
    for key in ["eval_dataset", "eval_dataset_split", "max_eval_samples"] {
        draft.remove(key);
    }
    draft.put("test_split_size", 1, "");
}

/// Holds out a tenth of two or more `rows`, or more to cover all classes and to check the result, but no more than
/// `most`. Returns the number of held-out rows.
pub(super) fn of_training(
    draft: &mut Draft,
    rows: u64,
    is_counted: bool,
    label: Option<&Column>,
    most: u64,
) -> u64 {
    let sizes = label.map(Column::sizes).unwrap_or_default();
    let classes = sizes.iter().filter(|size| **size > 1).count() as u64;
    let others: u64 = sizes.iter().rev().skip(1).sum();
    let for_check = if others > 0 { (OTHER_ROWS * rows).div_ceil(others) } else { 0 };
    let for_classes = (rows / 5).clamp(classes, for_check.max(CLASS_ROWS * classes));
    let held_out = (rows / 10).max(for_classes).clamp(1, most.min(rows / 2));
    let of = if is_counted { format!(", of {}", thousands(rows)) } else { String::new() };
    draft.put("test_split_size", held_out, &format!("rows that are not trained on{of}"));
    held_out
}
