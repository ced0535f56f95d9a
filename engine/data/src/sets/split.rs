//! Split of `test_split_size` that keeps the rows of one prompt on one side. It uses only indices
//! and hashes.

use std::collections::{HashMap, HashSet};
use std::iter::repeat_n;

use fleetune_spec::Notice;

use super::mixture::draw;
use crate::encoding::prompt_id::PromptId;

/// Unit that `test_split_size` draws.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Split {
    /// All rows of a prompt, or single rows where prompts are too large, in every new run.
    ByPrompts,
    /// All rows of a prompt, however many they are, as in release 0.5.0.
    AlwaysByPrompts,
    /// Single rows, as in the releases up to 0.4.0.
    ByRows,
}

/// Outcome of [`regroup`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Regrouping {
    /// No prompt was on both sides.
    Needless,
    /// All rows have the same prompt.
    Impossible,
    /// Whole prompts would miss the size by more than a factor of two.
    TooCoarse,
    /// Whole prompts with `held` rows have replaced the `wanted` rows.
    Done { wanted: usize, held: usize },
}

impl Regrouping {
    pub(super) fn notice(self) -> Option<Notice> {
        match self {
            Self::Needless => None,
            Self::Impossible => Some(Notice::note(
                "all rows have the same prompt, so `test_split_size` holds out single rows",
            )),
            Self::TooCoarse => Some(Notice::warning(
                "too many rows share a prompt to hold out whole prompts, so `test_split_size` holds \
                 out single rows, whose prompts are also trained on; to measure unseen prompts, name \
                 them in `eval_dataset`",
            )),
            Self::Done { wanted, held } => Some(Notice::note(format!(
                "rows that share a prompt stay on one side: `test_split_size` asks for {wanted} \
                 rows, and holds out {held}"
            ))),
        }
    }
}

/// Returns whether a notice only says that whole prompts gave as many rows as were asked for. Logs
/// and `data check` keep it, but it asks for no action.
#[must_use]
pub fn reports_exact_split(notice: &Notice) -> bool {
    let held = notice.to_string().rsplit(' ').next().and_then(|it| it.parse::<usize>().ok());
    held.and_then(|held| Regrouping::Done { wanted: held, held }.notice()).as_ref() == Some(notice)
}

/// Draws whole prompts instead if the rows that are `taken` share a prompt with another row. A split
/// without that fault stays, so it is the same in every version.
///
/// `taken`, `prompts` and `classes` have one value for each row, and some row is not taken. A prompt
/// has the class of its first row.
pub(super) fn regroup(
    taken: &mut [bool],
    prompts: &[PromptId],
    classes: Option<&[usize]>,
    split: Split,
    seed: u64,
) -> Regrouping {
    let side = |is_held: bool| {
        let rows = prompts.iter().zip(taken.iter());
        rows.filter(move |(_, taken)| **taken == is_held).map(|(prompt, _)| *prompt)
    };
    let held_prompts: HashSet<PromptId> = side(true).collect();
    if !side(false).any(|prompt| held_prompts.contains(&prompt)) {
        return Regrouping::Needless;
    }
    let wanted = side(true).count();
    let mut groups: HashMap<PromptId, usize> = HashMap::new();
    let mut sizes: Vec<usize> = Vec::new();
    let mut group_classes: Vec<usize> = Vec::new();
    for (row, prompt) in prompts.iter().enumerate() {
        let group = *groups.entry(*prompt).or_insert(sizes.len());
        if group == sizes.len() {
            sizes.push(0);
            group_classes.push(classes.map_or(0, |classes| classes[row]));
        }
        sizes[group] += 1;
    }
    if sizes.len() == 1 {
        return Regrouping::Impossible;
    }
    let mut order = draw(sizes.len(), sizes.len(), classes.map(|_| (&group_classes[..], 1)), seed);
    if split == Split::ByPrompts {
        let task_size = task_size(&sizes);
        order.retain(|group| sizes[*group] < task_size);
    }
    let chosen = choose(&order, &sizes, &group_classes, wanted);
    let held: usize = sizes.iter().zip(&chosen).filter(|(_, is)| **is).map(|(size, _)| *size).sum();
    if split == Split::ByPrompts && (held > 2 * wanted || wanted > 2 * held) {
        return Regrouping::TooCoarse;
    }
    for (taken, prompt) in taken.iter_mut().zip(prompts) {
        *taken = chosen[groups[prompt]];
    }
    Regrouping::Done { wanted, held }
}

/// Returns the number of rows from which a prompt is a task of its own, such as "Write a joke.", and
/// not one question with several answers. `sizes` has the rows of each prompt.
fn task_size(sizes: &[usize]) -> usize {
    let large = sizes.iter().sum::<usize>().div_ceil(10).max(10);
    let others = sizes.iter().filter(|size| **size < large);
    let mut of_rows = Vec::from_iter(others.flat_map(|size| repeat_n(*size, *size)));
    of_rows.sort_unstable();
    of_rows.get(of_rows.len() / 2).map_or(large, |median| large.min(10 * median))
}

/// Takes each group in `order` that still fits into `wanted` rows, and then the smallest other one if
/// that comes nearer. Returns for each of two or more groups whether it is taken, which is never all.
fn choose(order: &[usize], sizes: &[usize], classes: &[usize], wanted: usize) -> Vec<bool> {
    let mut left = vec![0_usize; classes.iter().max().map_or(0, |last| last + 1)];
    classes.iter().for_each(|class| left[*class] += 1);
    let mut chosen = vec![false; sizes.len()];
    let mut missing = wanted;
    let mut has_skipped = false;
    for &group in order {
        // A class does not lose its last prompt only to fill a gap.
        if sizes[group] > missing || (has_skipped && left[classes[group]] == 1) {
            has_skipped = true;
            continue;
        }
        chosen[group] = true;
        missing -= sizes[group];
        left[classes[group]] -= 1;
    }
    let is_last = |group: usize| left[classes[group]] == 1;
    let others = order.iter().copied().filter(|group| !chosen[*group]);
    let smallest = others.min_by_key(|group| (is_last(*group), sizes[*group]));
    if let Some(group) = smallest
        && (missing == wanted || (!is_last(group) && sizes[group] < 2 * missing))
    {
        chosen[group] = true;
    }
    chosen
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_split_of_the_wanted_size_is_exact() {
        let is_exact = |it: Regrouping| reports_exact_split(&it.notice().unwrap());
        assert!(is_exact(Regrouping::Done { wanted: 24, held: 24 }));
        assert!(!is_exact(Regrouping::Done { wanted: 24, held: 21 }));
        assert!(!is_exact(Regrouping::TooCoarse));
    }

    /// Returns the prompts of rows, for groups of these sizes.
    fn prompts(sizes: &[usize]) -> Vec<PromptId> {
        (0..).zip(sizes).flat_map(|(group, size)| vec![PromptId(group); *size]).collect()
    }

    /// Regroups a draw of `count` rows. Returns the rows that are held out before and after.
    fn split(
        prompts: &[PromptId],
        count: usize,
        classes: Option<&[usize]>,
        seed: u64,
    ) -> (Vec<bool>, Vec<bool>, Regrouping) {
        let mut before = vec![false; prompts.len()];
        for row in draw(prompts.len(), count, classes.map(|classes| (classes, 1)), seed) {
            before[row] = true;
        }
        let mut after = before.clone();
        let outcome = regroup(&mut after, prompts, classes, Split::ByPrompts, seed);
        (before, after, outcome)
    }

    fn count(taken: &[bool]) -> usize {
        taken.iter().filter(|taken| **taken).count()
    }

    #[test]
    fn no_prompt_is_on_both_sides_and_no_side_is_empty() {
        for seed in 0..300_usize {
            let sizes = Vec::from_iter((0..2 + seed % 7).map(|i| 1 + (seed / 7 + i * i * 5) % 6));
            let prompts = prompts(&sizes);
            let classes = Vec::from_iter((0..prompts.len()).map(|row| row / 2 % 3));
            for wanted in 1..prompts.len() {
                for classes in [None, Some(&classes[..])] {
                    let (mut taken, ..) = split(&prompts, wanted, classes, seed as u64);
                    regroup(&mut taken, &prompts, classes, Split::AlwaysByPrompts, seed as u64);
                    let sides: HashSet<_> = prompts.iter().zip(&taken).collect();
                    assert_eq!(sides.len(), sizes.len(), "{sizes:?} {wanted}");
                    assert!((1..prompts.len()).contains(&count(&taken)), "{sizes:?} {wanted}");
                }
            }
        }
    }

    #[test]
    fn the_count_is_near_the_request() {
        for (wanted, held) in [(1, 1), (2, 4), (4, 4), (5, 4), (7, 8), (8, 8), (31, 28)] {
            let (_, taken, _) = split(&prompts(&[4; 8]), wanted, None, 1);
            assert_eq!(count(&taken), held, "{wanted}");
        }
    }

    #[test]
    fn no_task_leaves_the_training() {
        let cases: [(&[usize], usize); 5] =
            [(&[60, 40], 5), (&[60, 40], 30), (&[90, 10], 5), (&[60, 40, 1], 5), (&[50; 10], 50)];
        for (sizes, wanted) in cases {
            let (before, after, outcome) = split(&prompts(sizes), wanted, None, 1);
            assert_eq!((after, outcome), (before, Regrouping::TooCoarse), "{sizes:?} {wanted}");
        }
        let samples = split(&prompts(&[64; 50]), 320, None, 1).2;
        assert_eq!(samples, Regrouping::Done { wanted: 320, held: 320 });
        let mixed = split(&prompts(&[vec![1; 51], vec![20; 49]].concat()), 103, None, 1).2;
        assert_eq!(mixed, Regrouping::Done { wanted: 103, held: 103 });
        assert!(Regrouping::TooCoarse.notice().unwrap().as_warning().is_some());
    }

    #[test]
    fn a_small_task_among_other_prompts_is_trained_on() {
        let prompts = prompts(&[vec![20, 400], vec![2; 140]].concat());
        for seed in 0..30 {
            let (_, taken, _) = split(&prompts, 60, None, seed);
            assert_eq!([&taken[..420], &taken[420..]].map(count), [0, 60], "{seed}");
        }
    }

    #[test]
    fn distinct_prompts_and_a_single_one_keep_the_split_by_rows() {
        for (sizes, expected) in
            [(&[1; 20][..], Regrouping::Needless), (&[20][..], Regrouping::Impossible)]
        {
            let (before, after, outcome) = split(&prompts(sizes), 5, None, 3);
            assert_eq!((after, outcome), (before, expected));
        }
    }

    #[test]
    fn classes_stay_in_proportion_and_a_rare_one_fills_no_gap() {
        let prompts = prompts(&[vec![4; 12], vec![1]].concat());
        let classes = [vec![0; 24], vec![1; 24], vec![2]].concat();
        for seed in 0..20 {
            let (_, taken, _) = split(&prompts, 9, Some(&classes), seed);
            assert_eq!([&taken[..24], &taken[24..48], &taken[48..]].map(count), [4, 4, 0]);
        }
    }
}
