//! Tasks in a split. A task is a very frequent prompt, such as "Write a joke.". Its rows are examples
//! of their own, and not several answers to one question, so both sides get a share of them.
//!
//! With 180 jokes, 20 distinct questions and 20 rows to hold out, the validation set gets 18 jokes
//! and 2 questions.

use std::iter::repeat_n;

use super::mixture::draw;
use super::whole_prompts::{divides_a_prompt, draw_prompts};
use crate::encoding::prompt_id::PromptId;

/// Returns the number of rows from which a prompt is a task. `prompts` has that of each row.
pub(super) fn task_size(prompts: &[PromptId]) -> usize {
    task_size_among(&sizes(prompts))
}

/// Returns each prompt with its number of rows, in the order of the hashes.
fn sizes(prompts: &[PromptId]) -> Vec<(PromptId, usize)> {
    let mut sorted = prompts.to_vec();
    sorted.sort_unstable();
    sorted.chunk_by(PartialEq::eq).map(|rows| (rows[0], rows.len())).collect()
}

/// A task has ten rows and a tenth of all rows, or ten times as many as the prompt of the median
/// row among the rest.
fn task_size_among(sizes: &[(PromptId, usize)]) -> usize {
    let sizes = sizes.iter().map(|(_, size)| *size);
    let large = sizes.clone().sum::<usize>().div_ceil(10).max(10);
    let others = sizes.filter(|size| *size < large);
    let mut of_rows = Vec::from_iter(others.flat_map(|size| repeat_n(size, size)));
    of_rows.sort_unstable();
    of_rows.get(of_rows.len() / 2).map_or(large, |median| large.min(10 * median))
}

/// Rows of data with tasks, by their indices.
pub(super) struct Tasks<'a> {
    /// Prompt of each row.
    prompts: &'a [PromptId],
    /// Rows of each task. There is at least one task.
    tasks: Vec<Vec<usize>>,
    /// Rows of all other prompts.
    others: Vec<usize>,
}

/// Numbers of the held-out rows of data with tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TaskShares {
    /// Number of tasks.
    pub(super) tasks: usize,
    /// Number of tasks without a held-out row.
    pub(super) unmeasured: usize,
    /// Held-out rows of tasks.
    pub(super) task_rows: usize,
    /// Held-out rows of other prompts.
    pub(super) other_rows: usize,
    /// Whether one of those other prompts is also trained on.
    pub(super) divides_others: bool,
}

impl<'a> Tasks<'a> {
    /// Finds the tasks among the `prompts` of rows; `None` if there is none.
    pub(super) fn find(prompts: &'a [PromptId]) -> Option<Self> {
        let mut frequent = sizes(prompts);
        let task_size = task_size_among(&frequent);
        frequent.retain(|(_, size)| *size >= task_size);
        if frequent.is_empty() {
            return None;
        }
        let mut tasks = vec![Vec::new(); frequent.len()];
        let mut others = Vec::new();
        for (row, prompt) in prompts.iter().enumerate() {
            match frequent.binary_search_by_key(prompt, |(task, _)| *task) {
                Ok(task) => tasks[task].push(row),
                Err(_) => others.push(row),
            }
        }
        // The draw then depends on the order of the rows, and not on the hashes.
        tasks.sort_unstable_by_key(|rows| rows[0]);
        Some(Self { prompts, tasks, others })
    }

    /// Sums up the rows that are `taken`.
    pub(super) fn shares(&self, taken: &[bool]) -> TaskShares {
        let of_tasks = Vec::from_iter(self.tasks.iter().map(|rows| count(rows, taken)));
        let others = self.others.iter().map(|row| (&self.prompts[*row], &taken[*row]));
        TaskShares {
            tasks: self.tasks.len(),
            unmeasured: of_tasks.iter().filter(|held| **held == 0).count(),
            task_rows: of_tasks.iter().sum(),
            other_rows: count(&self.others, taken),
            divides_others: divides_a_prompt(others),
        }
    }

    /// Returns whether each task is on both sides, and the other prompts are too, but none of them
    /// with some rows on each.
    pub(super) fn is_fair(&self, taken: &[bool]) -> bool {
        let mut parts = self.tasks.iter().chain([&self.others]).filter(|rows| !rows.is_empty());
        parts.all(|rows| (1..rows.len()).contains(&count(rows, taken)))
            && !self.shares(taken).divides_others
    }

    /// Draws about `wanted` rows, and returns for each row whether it is taken. Tasks give single
    /// rows. The other prompts go whole, unless that would more than double or halve the size.
    pub(super) fn draw(&self, wanted: usize, classes: Option<&[usize]>, seed: u64) -> Vec<bool> {
        let mut taken = vec![false; self.prompts.len()];
        let of_tasks = self.rows_from_tasks(wanted);
        for (rows, quota) in self.tasks.iter().zip(self.quotas(of_tasks, seed)) {
            take_rows(&mut taken, rows, quota, classes, seed);
        }

        // The other prompts keep a row to train on.
        let of_others = (wanted - of_tasks).min(self.others.len().saturating_sub(1));
        let prompts = select(self.prompts, &self.others);
        let own_classes = classes.map(|classes| select(classes, &self.others));
        let whole = draw_prompts(&prompts, own_classes.as_deref(), of_others, usize::MAX, seed);
        let held = of_tasks + whole.iter().filter(|taken| **taken).count();
        if misses_size(wanted, held) {
            take_rows(&mut taken, &self.others, of_others, classes, seed);
        } else {
            for (row, is_taken) in self.others.iter().zip(whole) {
                taken[*row] = is_taken;
            }
        }
        taken
    }

    /// Returns how many of the `wanted` rows all tasks give together.
    fn rows_from_tasks(&self, wanted: usize) -> usize {
        let (rows, others) = (self.prompts.len(), self.others.len());
        let mut share_of_others = (wanted * others + rows / 2) / rows;
        if others > 1 && wanted > 1 {
            share_of_others = share_of_others.max(1);
        }
        // Every task needs a row. For that the other prompts give up at most half of their share,
        // or hundreds of small tasks would fill a small validation set.
        let needed = self.tasks.len().min(wanted - share_of_others.div_ceil(2));
        // Every task keeps a row to train on.
        (wanted - share_of_others).max(needed).min(rows - others - self.tasks.len())
    }

    /// Divides `rows` among the tasks: one for each first, and the rest in proportion.
    fn quotas(&self, rows: usize, seed: u64) -> Vec<usize> {
        let tasks = self.tasks.iter().enumerate();
        let task_of_row = Vec::from_iter(tasks.flat_map(|(task, own)| repeat_n(task, own.len())));
        let mut quotas = vec![0; self.tasks.len()];
        for row in draw(task_of_row.len(), rows, Some((&task_of_row, 1)), seed) {
            quotas[task_of_row[row]] += 1;
        }
        quotas
    }
}

/// Returns whether `held` rows miss the `wanted` ones by more than a factor of two.
pub(super) fn misses_size(wanted: usize, held: usize) -> bool {
    held > 2 * wanted || wanted > 2 * held
}

fn count(rows: &[usize], taken: &[bool]) -> usize {
    rows.iter().filter(|row| taken[**row]).count()
}

fn select<T: Copy>(values: &[T], rows: &[usize]) -> Vec<T> {
    rows.iter().map(|row| values[*row]).collect()
}

/// Marks `quota` of the `rows` as taken, with their classes in proportion.
fn take_rows(
    taken: &mut [bool],
    rows: &[usize],
    quota: usize,
    classes: Option<&[usize]>,
    seed: u64,
) {
    let classes = classes.map(|classes| select(classes, rows));
    for at in draw(rows.len(), quota, classes.as_deref().map(|classes| (classes, 1)), seed) {
        taken[rows[at]] = true;
    }
}
