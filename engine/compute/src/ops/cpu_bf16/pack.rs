//! Packs the right factor of a GEMM as the micro-kernel reads it. A panel has [`COLUMNS`] columns
//! and stores, pair by pair along the summed dimension, the pairs of all its columns. The last
//! panel is cut to whole registers.

use std::ops::Range;

use half::bf16;
use rayon::prelude::*;

use super::kernel::{COLUMNS, LANES};
use crate::ops::cpu_decode::lanes;
use crate::ops::transpose::{SIDE, deinterleave, interleave, transpose};
use crate::tensor::element::Element;
use crate::tensor::simd::simd_dispatch;

/// Returns the number of columns, padded to whole registers.
pub(super) fn padded(columns: usize) -> usize {
    columns.next_multiple_of(LANES)
}

/// Returns the packed size of `columns` columns of `depth` elements each.
pub(super) fn packed_len(columns: usize, depth: usize) -> usize {
    padded(columns) * depth.next_multiple_of(2)
}

/// Returns the offset of panel `index` and its padded number of columns.
pub(super) fn panel(columns: usize, depth: usize, index: usize) -> (usize, usize) {
    let from = index * COLUMNS;
    (from * depth.next_multiple_of(2), padded(columns - from).min(COLUMNS))
}

/// Packs `wᵀ`. `w` is given as rows of `depth` elements; each becomes a column.
pub(super) fn columns<N: Element>(panels: &mut [bf16], w: &[N], depth: usize) {
    let size = COLUMNS * depth.next_multiple_of(2);
    let panels = panels.chunks_mut(size).zip(w.chunks(COLUMNS * depth));
    panels.for_each(|(panel, w)| columns_of_panel(panel, w, depth));
}

/// Packs blocks of 16 rows and 16 pairs.
fn columns_of_panel<N: Element>(panel: &mut [bf16], w: &[N], depth: usize) {
    let width = padded(w.len() / depth);
    for (register, rows) in w.chunks(LANES * depth).enumerate() {
        let later = w.get((register + 1) * LANES * depth..).unwrap_or_default();
        for from in (0..depth).step_by(2 * SIDE) {
            let here = (2 * SIDE).min(depth - from);
            let mut square = [[0; SIDE]; SIDE];
            for (index, (words, row)) in square.iter_mut().zip(rows.chunks_exact(depth)).enumerate()
            {
                to_bf16_pairs(words, &row[from..from + here]);
                prefetch(later, index * depth + from);
            }
            transpose(&mut square);
            let panel = &mut panel[2 * (from / 2 * width + register * LANES)..];
            let pairs = panel.chunks_mut(2 * width).take(here.div_ceil(2));
            pairs.zip(&square).for_each(|(to, words)| deinterleave(to, words));
        }
    }
}

/// Prefetches element `at`, if it exists. Hardware prefetchers do not detect this many parallel
/// rows.
#[inline(always)]
fn prefetch<N>(elements: &[N], at: usize) {
    if let Some(number) = elements.get(at) {
        lanes::prefetch(std::ptr::from_ref(number).cast());
    }
}

simd_dispatch! {
    /// Rounds the elements of a row to bf16 and stores them in pairs. Missing elements are zero.
    fn to_bf16_pairs[N: Element](words: &mut [u32; SIDE], row: &[N]) {
        let bits = |x: N| u32::from(x.round_to_bf16().to_bits());
        // The length is known here, so this compiles to two registers without a loop.
        if let Ok(row) = <&[N; 2 * SIDE]>::try_from(row) {
            for (word, [low, high]) in words.iter_mut().zip(row.as_chunks().0) {
                *word = bits(*low) | bits(*high) << 16;
            }
            return;
        }
        for (word, two) in words.iter_mut().zip(row.chunks(2)) {
            *word = bits(two[0]) | two.get(1).map_or(0, |high| bits(*high) << 16);
        }
    }
}

/// Packs the columns `columns` of `w`, which is given as rows of `stride` elements. Rows of zeros
/// are added up to `depth`.
pub(super) fn rows<N: Element>(
    panels: &mut [bf16],
    w: &[N],
    (stride, depth): (usize, usize),
    columns: &Range<usize>,
) {
    let size = COLUMNS * depth.next_multiple_of(2);
    for (panel, from) in panels.chunks_mut(size).zip(columns.clone().step_by(COLUMNS)) {
        rows_of_panel(panel, w, stride, from, COLUMNS.min(columns.end - from));
    }
}

simd_dispatch! {
    fn rows_of_panel[N: Element](
        panel: &mut [bf16],
        w: &[N],
        columns: usize,
        from: usize,
        width: usize,
    ) {
        let (given, zeros) = panel.split_at_mut((w.len() / columns).div_ceil(2) * 2 * padded(width));
        zeros.fill(bf16::ZERO);
        for (two, to) in w.chunks(2 * columns).zip(given.chunks_exact_mut(2 * padded(width))) {
            let (one, other) = two.split_at(columns);
            let one = &one[from..from + width];
            let (to, _) = to.as_chunks_mut();
            if other.is_empty() {
                for (to, one) in to.iter_mut().zip(one) {
                    *to = [one.round_to_bf16(), bf16::ZERO];
                }
            } else {
                for ((to, one), other) in to.iter_mut().zip(one).zip(&other[from..from + width]) {
                    *to = [one.round_to_bf16(), other.round_to_bf16()];
                }
            }
            to[width..].fill([bf16::ZERO; 2]);
        }
    }
}

/// Writes the columns `columns` of `x`, which is given as rows of `stride` elements, to `out` as
/// rows of `depth` elements. If `x` has fewer rows, zeros follow. The blocks that are transposed in
/// registers follow the rows of `out`.
pub(super) fn transposed(
    out: &mut [bf16],
    x: &[bf16],
    (stride, columns): (usize, Range<usize>),
    depth: usize,
) {
    out.par_chunks_mut(SIDE * depth.max(1)).enumerate().for_each(|(band, out)| {
        transposed_on_one_core(out, x, (stride, columns.start + band * SIDE..columns.end), depth);
    });
}

/// Does the same as [`transposed`] without a parallel loop, for as many columns as `out` has rows.
pub(super) fn transposed_on_one_core(
    out: &mut [bf16],
    x: &[bf16],
    (stride, columns): (usize, Range<usize>),
    depth: usize,
) {
    let rows = x.len() / stride.max(1);
    for (band, out) in out.chunks_mut(SIDE * depth.max(1)).enumerate() {
        let first = columns.start + band * SIDE;
        let width = SIDE.min(columns.end - first);
        for from in (0..depth).step_by(2 * SIDE) {
            let here = (2 * SIDE).min(depth - from);
            let mut square = [[0; SIDE]; SIDE];
            for (pair, words) in square.iter_mut().take(here.div_ceil(2)).enumerate() {
                let row = |t: usize| (t < rows).then(|| &x[t * stride + first..][..width]);
                let two = [from + 2 * pair, from + 2 * pair + 1].map(row);
                match two.map(|row| row.and_then(|row| row.try_into().ok())) {
                    [Some(upper), Some(lower)] => interleave(words, upper, lower),
                    _ => {
                        let filled = two.map(|row| {
                            let mut elements = [bf16::ZERO; SIDE];
                            let row = row.unwrap_or_default();
                            elements[..row.len()].copy_from_slice(row);
                            elements
                        });
                        interleave(words, &filled[0], &filled[1]);
                    }
                }
            }
            transpose(&mut square);
            for (out, words) in out.chunks_exact_mut(depth).zip(&square) {
                deinterleave(&mut out[from..from + here], words);
            }
        }
    }
}

/// Copies `width` elements from each of `places` on.
pub(super) fn gather(all: &[bf16], width: usize, places: impl Iterator<Item = usize>) -> Vec<bf16> {
    let mut picked = Vec::with_capacity(places.size_hint().0 * width);
    places.for_each(|at| picked.extend_from_slice(&all[at..at + width]));
    picked
}

#[cfg(test)]
mod tests {
    use super::*;

    fn elements(count: usize) -> Vec<bf16> {
        (0..count).map(|i| bf16::downcast((i * i % 251) as f32)).collect()
    }

    #[test]
    fn columns_become_rows() {
        for (rows, depth, stride, columns) in
            [(64, 64, 40, 0..32), (33, 34, 20, 3..20), (1, 2, 5, 0..5), (70, 70, 17, 0..17)]
        {
            let x = elements(rows * stride);
            let mut out = vec![bf16::ONE; columns.len() * depth];
            transposed(&mut out, &x, (stride, columns.clone()), depth);
            for (i, out) in out.chunks_exact(depth).enumerate() {
                for (t, found) in out.iter().enumerate() {
                    let column = columns.start + i;
                    let expected = x.get(t * stride + column).copied().unwrap_or(bf16::ZERO);
                    assert_eq!(*found, expected, "{rows} {depth}: {i} {t}");
                }
            }
        }
    }

    #[test]
    fn panels_are_pairs_of_columns() {
        for (outs, depth) in [(48, 64), (50, 33), (100, 7), (1, 1), (16, 96)] {
            let w = elements(outs * depth);
            let mut panels = vec![bf16::ONE; packed_len(outs, depth)];
            columns(&mut panels, &w, depth);
            for column in 0..padded(outs) {
                let (begin, width) = panel(outs, depth, column / COLUMNS);
                for t in 0..depth.next_multiple_of(2) {
                    let at = begin + (t / 2 * width + column % COLUMNS) * 2 + t % 2;
                    let in_bounds = column < outs && t < depth;
                    let expected = if in_bounds { w[column * depth + t] } else { bf16::ZERO };
                    assert_eq!(panels[at], expected, "{outs} {depth}: {column} {t}");
                }
            }
        }
    }
}
