//! The division of a grouped product among the cores.

use std::cmp::Reverse;
use std::ops::Range;

use parking_lot::Mutex;
use rayon::prelude::*;

use crate::Result;

/// Rows of a result that belong to one expert.
pub(super) struct Task<'a, N> {
    pub(super) expert: usize,
    pub(super) rows: Range<usize>,
    /// The elements of these rows.
    pub(super) out: &'a mut [N],
}

/// Divides `range` into the fewest nearly equal parts of at most `most`.
pub(super) fn even_parts(range: Range<usize>, most: usize) -> impl Iterator<Item = Range<usize>> {
    let (start, length) = (range.start, range.len());
    let count = length.div_ceil(most);
    (0..count).map(move |part| start + part * length / count..start + (part + 1) * length / count)
}

/// Divides `out`, which has rows of `width` elements, into a task for each of `parts`: an expert and its
/// rows, in ascending order. Calls `gap` with the elements of no task.
pub(super) fn divide<N>(
    mut out: &mut [N],
    width: usize,
    parts: impl Iterator<Item = (usize, Range<usize>)>,
    gap: impl Fn(&mut [N]),
) -> Vec<Task<'_, N>> {
    let (mut tasks, mut free) = (Vec::new(), 0);
    for (expert, rows) in parts {
        let (before, rest) = out.split_at_mut((rows.start - free) * width);
        let (own, rest) = rest.split_at_mut(rows.len() * width);
        gap(before);
        (out, free) = (rest, rows.end);
        tasks.push(Task { expert, rows, out: own });
    }
    gap(out);
    tasks
}

/// Runs `tasks` with one worker `W` for each core. Those with the highest `cost` come first, so that the
/// cores finish at about the same time.
pub(super) fn run<T: Send, W: Default>(
    mut tasks: Vec<T>,
    cost: impl Fn(&T) -> usize,
    each: impl Fn(&mut W, T) -> Result<()> + Sync,
) -> Result<()> {
    // It sorts indices, so the sort is compiled once for all kinds of tasks.
    tasks.sort_by_cached_key(|task| Reverse(cost(task)));
    let workers = tasks.len().min(rayon::current_num_threads());
    let queue = Mutex::new(tasks.into_iter());
    in_parallel(workers, &|| {
        let mut worker = W::default();
        std::iter::from_fn(|| queue.lock().next()).try_for_each(|task| each(&mut worker, task))
    })
}

/// Calls `work` `count` times. With `dyn`, rayon's scheduling is compiled once.
#[inline(never)]
fn in_parallel(count: usize, work: &(dyn Fn() -> Result<()> + Sync)) -> Result<()> {
    (0..count).into_par_iter().with_max_len(1).try_for_each(|_| work())
}
