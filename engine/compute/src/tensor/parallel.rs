//! Parallel loops over rows.
//!
//! The division into tasks depends only on sizes, not on the number of threads, and partial sums
//! are added in a fixed order. Results are therefore bit-identical on every machine and in every
//! run.

use rayon::prelude::*;

/// Smallest number of elements that is worth a task.
const GRAIN: usize = 1 << 14;

/// Most elements of a light loop, such as a sum, that its caller computes alone: other threads would
/// take as long to wake. This also keeps rayon out of a decoding pass, whose own threads hold the cores.
pub(crate) const LIGHT_ELEMENTS_MAX: usize = 1 << 18;

/// Returns the number of rows of `width` elements per task.
pub(crate) fn rows_per_task(width: usize) -> usize {
    (GRAIN / width.max(1)).max(1)
}

/// Returns the argument of rayon's `with_min_len` that keeps a light loop over `elements` numbers on
/// the calling thread, see [`LIGHT_ELEMENTS_MAX`].
pub(crate) fn light_min_len(elements: usize) -> usize {
    if elements > LIGHT_ELEMENTS_MAX { 1 } else { usize::MAX }
}

/// Calls `each` with the index and the elements of every chunk of `length` elements of `out`. A thread
/// takes at least `min_len` chunks.
///
/// With `dyn`, rayon's scheduling is compiled once for each element type instead of for each closure.
#[inline(never)]
pub(crate) fn chunks<N: Send>(
    out: &mut [N],
    length: usize,
    min_len: usize,
    each: &(dyn Fn(usize, &mut [N]) + Sync),
) {
    let tasks = out.par_chunks_mut(length).enumerate().with_min_len(min_len);
    tasks.for_each(|(index, chunk)| each(index, chunk));
}

/// Calls `each` with the index and the elements of every row of `out`.
pub(crate) fn rows<N: Send>(out: &mut [N], width: usize, each: impl Fn(usize, &mut [N]) + Sync) {
    let per_task = rows_per_task(width);
    chunks(out, per_task * width, 1, &|task, chunk| {
        for (i, row) in chunk.chunks_exact_mut(width).enumerate() {
            each(task * per_task + i, row);
        }
    });
}

/// Does the same as [`rows`] for a light loop, see [`LIGHT_ELEMENTS_MAX`].
pub(crate) fn light_rows<N: Send>(
    out: &mut [N],
    width: usize,
    each: impl Fn(usize, &mut [N]) + Sync,
) {
    if out.len() > LIGHT_ELEMENTS_MAX {
        return rows(out, width, each);
    }
    out.chunks_exact_mut(width).enumerate().for_each(|(index, row)| each(index, row));
}

/// Calls `each` with corresponding slices of `out` and `inp`, which have the same length.
pub(crate) fn zip_chunks<N: Send, M: Sync>(
    out: &mut [N],
    inp: &[M],
    each: impl Fn(&mut [N], &[M]) + Sync,
) {
    chunks(out, GRAIN, 1, &|task, out| {
        if let Some(inp) = inp.chunks(GRAIN).nth(task) {
            each(out, inp);
        }
    });
}
