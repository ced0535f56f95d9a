//! Split of `test_split_size`. It keeps the rows of one prompt on one side, and gives each task a
//! share on both. It uses only indices and hashes.

use fleetune_spec::Notice;

use super::split_tasks::{TaskShares, Tasks, misses_size, task_size};
use super::whole_prompts::{divides_a_prompt, draw_prompts};
use crate::encoding::prompt_id::PromptId;

/// Rule by which `test_split_size` draws. A checkpoint resumes with the rule that it began with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Split {
    /// Single rows of each task, and all rows of other prompts, in every new run.
    ByTasks,
    /// All rows of a prompt that is no task, or single rows where prompts are too large, as in
    /// release 0.6.0. Without tasks it equals [`Self::ByTasks`].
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
    /// The data has tasks. Unless it `is_redrawn`, the draw by rows has given each a share.
    Tasks { shares: TaskShares, is_redrawn: bool },
}

const TOO_COARSE: &str = "too many rows share a prompt to hold out whole prompts, so \
    `test_split_size` holds out single rows, whose prompts are also trained on; to measure unseen \
    prompts, name them in `eval_dataset`";

impl Regrouping {
    /// Says how the split differs from what `test_split_size` promises: so many rows, whose prompts
    /// are not trained on.
    pub(super) fn notices(self) -> Vec<Notice> {
        match self {
            Self::Needless => Vec::new(),
            Self::Impossible => vec![Notice::note(
                "all rows have the same prompt, so `test_split_size` holds out single rows",
            )],
            Self::TooCoarse => vec![Notice::warning(TOO_COARSE)],
            Self::Done { wanted, held } if wanted == held => Vec::new(),
            Self::Done { wanted, held } => vec![Notice::note(format!(
                "rows that share a prompt stay together in training or in validation: \
                 `test_split_size` asks for {wanted} rows, and holds out {held}"
            ))],
            Self::Tasks { shares, .. } => notices_of_tasks(shares),
        }
    }

    /// Returns whether the notices say that the two sides share prompts.
    pub(super) fn reports_shared_prompts(self) -> bool {
        match self {
            Self::Needless | Self::Done { .. } => false,
            Self::Impossible | Self::TooCoarse | Self::Tasks { .. } => true,
        }
    }

    /// Returns a rule of the oldest kind that holds out the same rows.
    pub(super) fn needed_split(self) -> Split {
        match self {
            Self::Tasks { is_redrawn: true, .. } => Split::ByTasks,
            Self::Done { .. } => Split::ByPrompts,
            Self::Needless | Self::Impossible | Self::TooCoarse | Self::Tasks { .. } => {
                Split::ByRows
            }
        }
    }
}

fn notices_of_tasks(shares: TaskShares) -> Vec<Notice> {
    let TaskShares { tasks, unmeasured, task_rows, other_rows, divides_others } = shares;
    let mut notices = Vec::new();
    if divides_others || other_rows == 0 {
        notices.push(Notice::warning(TOO_COARSE));
    } else if task_rows > 0 {
        notices.push(Notice::note(format!(
            "very frequent prompts have rows both in training and in validation: such prompts \
             have {task_rows} of the {} rows that `test_split_size` holds out",
            task_rows + other_rows
        )));
    }
    if unmeasured > 0 {
        notices.push(Notice::warning(format!(
            "`test_split_size` is too small to hold out a row of each very frequent prompt, so \
             validation leaves out {unmeasured} of {tasks}; raise it to measure them all"
        )));
    }
    notices
}

/// Draws again if the rows that are `taken` break the rule of `split`. A draw by rows without a
/// fault stays, so every version can resume a run with it.
///
/// `taken`, `prompts` and `classes` have one value for each row. Some row is taken, and some is not.
pub(super) fn regroup(
    taken: &mut Vec<bool>,
    prompts: &[PromptId],
    classes: Option<&[usize]>,
    split: Split,
    seed: u64,
) -> Regrouping {
    if prompts.iter().all(|prompt| *prompt == prompts[0]) {
        return Regrouping::Impossible;
    }
    let wanted = count(taken);
    if split == Split::ByTasks
        && let Some(tasks) = Tasks::find(prompts)
    {
        let is_redrawn = !tasks.is_fair(taken);
        if is_redrawn {
            *taken = tasks.draw(wanted, classes, seed);
        }
        return Regrouping::Tasks { shares: tasks.shares(taken), is_redrawn };
    }
    if !divides_a_prompt(prompts.iter().zip(&*taken)) {
        return Regrouping::Needless;
    }
    let size_limit = if split == Split::ByPrompts { task_size(prompts) } else { usize::MAX };
    let whole = draw_prompts(prompts, classes, wanted, size_limit, seed);
    let held = count(&whole);
    if split != Split::AlwaysByPrompts && misses_size(wanted, held) {
        return Regrouping::TooCoarse;
    }
    *taken = whole;
    Regrouping::Done { wanted, held }
}

fn count(taken: &[bool]) -> usize {
    taken.iter().filter(|taken| **taken).count()
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;
    use crate::sets::mixture::draw;

    #[test]
    fn whole_prompts_get_a_note_only_if_they_miss_the_size() {
        assert!(Regrouping::Done { wanted: 24, held: 24 }.notices().is_empty());
        assert!(said(Regrouping::Done { wanted: 24, held: 21 }).contains("and holds out 21"));
    }

    fn said(outcome: Regrouping) -> String {
        outcome.notices().iter().map(Notice::to_string).collect()
    }

    /// Returns the prompts of rows, for groups of these sizes.
    fn prompts(sizes: &[usize]) -> Vec<PromptId> {
        (0..).zip(sizes).flat_map(|(group, size)| vec![PromptId(group); *size]).collect()
    }

    /// Regroups a draw of `count` rows. Returns the rows that are held out before and after.
    fn split_by(
        rule: Split,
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
        let outcome = regroup(&mut after, prompts, classes, rule, seed);
        (before, after, outcome)
    }

    fn split(
        prompts: &[PromptId],
        count: usize,
        classes: Option<&[usize]>,
        seed: u64,
    ) -> (Vec<bool>, Vec<bool>, Regrouping) {
        split_by(Split::ByTasks, prompts, count, classes, seed)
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
    fn every_task_and_the_other_prompts_are_on_both_sides() {
        // The rows of each task, those of each other prompt, and the rows to hold out.
        let cases: [(&[usize], &[usize], usize); 10] = [
            (&[180], &[1; 20], 20),
            (&[100], &[1; 100], 20),
            (&[990], &[1; 10], 10),
            (&[20], &[1; 380], 4),
            (&[20, 400], &[2; 140], 60),
            (&[20, 20, 20, 20], &[1; 60], 5),
            (&[400], &[4; 5], 21),
            (&[90, 10], &[], 5),
            (&[50; 10], &[], 10),
            (&[10, 10], &[1; 5], 22),
        ];
        for (tasks, others, wanted) in cases {
            let prompts = prompts(&[tasks, others].concat());
            let classes = Vec::from_iter((0..prompts.len()).map(|row| row % 2));
            for seed in 0..20 {
                let classes = (seed % 2 == 1).then_some(&classes[..]);
                let (_, taken, outcome) = split(&prompts, wanted, classes, seed);
                let case = format!("{tasks:?}, {wanted} rows, seed {seed}");
                let mut rest = &taken[..];
                for size in tasks {
                    let own = rest.split_off(..*size).unwrap();
                    assert!((1..*size).contains(&count(own)), "{case}");
                }
                assert!(rest.is_empty() || (1..rest.len()).contains(&count(rest)), "{case}");
                let of_others = prompts[taken.len() - rest.len()..].iter().zip(rest);
                assert!(!divides_a_prompt(of_others), "{case}");
                assert!(count(&taken).abs_diff(wanted) < 4, "{case}");
                assert_eq!(said(outcome).contains(TOO_COARSE), others.is_empty(), "{case}");
            }
        }
    }

    #[test]
    fn a_new_draw_gives_tasks_and_other_prompts_their_proportions() {
        let prompts = prompts(&[vec![20, 400], vec![2; 140]].concat());
        for seed in 0..10 {
            let (_, taken, outcome) = split(&prompts, 70, None, seed);
            assert_eq!([&taken[..20], &taken[20..420], &taken[420..]].map(count), [2, 40, 28]);
            assert!(said(outcome).contains("have 42 of the 70 rows"), "{outcome:?}");
            assert_eq!(outcome.needed_split(), Split::ByTasks);
        }
    }

    #[test]
    fn a_draw_by_rows_stays_if_it_gives_each_task_a_share() {
        let (before, after, outcome) = split(&prompts(&[60, 40]), 30, None, 1);
        assert_eq!((after, outcome.needed_split()), (before, Split::ByRows));
    }

    #[test]
    fn many_small_tasks_do_not_fill_the_validation_set() {
        let prompts = prompts(&[vec![10; 30], vec![1; 1200]].concat());
        let (_, taken, outcome) = split(&prompts, 20, None, 1);
        assert_eq!([&taken[..300], &taken[300..]].map(count), [12, 8]);
        assert!(said(outcome).contains("leaves out 18 of 30"), "{outcome:?}");
    }

    #[test]
    fn no_size_empties_a_side_or_takes_a_task_out_of_the_training() {
        for others in [&[][..], &[1], &[9], &[1, 1], &[9, 9], &[1; 12]] {
            let prompts = prompts(&[&[30, 12], others].concat());
            for wanted in 1..prompts.len() {
                let (_, taken, _) = split(&prompts, wanted, None, wanted as u64);
                assert!(count(&taken) > 0, "{others:?} {wanted}");
                for part in [&taken[..30], &taken[30..42], &taken[42..]] {
                    assert!(part.is_empty() || part.contains(&false), "{others:?} {wanted}");
                }
            }
        }
    }

    #[test]
    fn data_without_tasks_keeps_the_split_of_release_0_6() {
        let cases = [vec![64; 50], vec![5, 5], vec![4; 8], [vec![1; 51], vec![20; 49]].concat()];
        for sizes in cases {
            let prompts = prompts(&sizes);
            for seed in 0..10 {
                let wanted = prompts.len().div_ceil(10);
                let released = split_by(Split::ByPrompts, &prompts, wanted, None, seed);
                assert_eq!(split(&prompts, wanted, None, seed), released, "{sizes:?}");
            }
        }
    }

    #[test]
    fn release_0_6_holds_out_no_row_of_a_task_unless_it_draws_by_rows() {
        let mixed = prompts(&[vec![20, 400], vec![2; 140]].concat());
        for seed in 0..30 {
            let (_, taken, _) = split_by(Split::ByPrompts, &mixed, 60, None, seed);
            assert_eq!([&taken[..420], &taken[420..]].map(count), [0, 60], "{seed}");
        }
        let cases: [(&[usize], usize); 5] =
            [(&[60, 40], 5), (&[60, 40], 30), (&[90, 10], 5), (&[60, 40, 1], 5), (&[50; 10], 50)];
        for (sizes, wanted) in cases {
            let (before, after, outcome) =
                split_by(Split::ByPrompts, &prompts(sizes), wanted, None, 1);
            assert_eq!((after, outcome), (before, Regrouping::TooCoarse), "{sizes:?} {wanted}");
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
