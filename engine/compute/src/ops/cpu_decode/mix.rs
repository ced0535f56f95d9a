//! Weighted sums of rows, `y += c · m`: attention's scores and values, and LoRA's B.
//!
//! Each lane is a column, and adds its terms one after the other. A sum may therefore be split into
//! several calls anywhere, with the same bits.

use super::grid::Grid;
use super::lanes::{Lanes, prefetch};

/// Columns of a tile.
const COLUMNS: usize = 16;

/// The operands of `y += c · m`.
#[derive(Clone, Copy)]
pub(super) struct Mix<'a> {
    /// `[rows, depth]`, with `c_stride` elements between rows.
    pub(super) c: &'a [f32],
    pub(super) c_stride: usize,
    /// `[depth, columns]`.
    pub(super) m: &'a [f32],
    pub(super) rows: usize,
    pub(super) columns: usize,
    /// Memory that is needed soon, by its distances in bytes from the elements of `m`. With many
    /// rows, which are not bound by memory, only the first is prefetched.
    pub(super) ahead: [isize; 2],
}

/// Adds `c · m` to `y`.
///
/// # Safety
/// The CPU must have the instructions of `L`, and `[rows, columns]` of `y` must be this task's.
#[inline(always)]
pub(super) unsafe fn add<L: Lanes>(mix: &Mix<'_>, y: Grid<'_>) {
    let Mix { c, c_stride, m, rows, columns, .. } = *mix;
    let (depth, whole) = (m.len() / columns, columns - columns % COLUMNS);
    assert!(rows == 0 || (rows - 1) * c_stride + depth <= c.len(), "too few factors");
    let mut row = 0;
    while row < rows {
        let count = match rows - row {
            6.. => 6,
            3.. => 3,
            few => few,
        };
        let (c, y) = (c[row * c_stride..].as_ptr(), y.part(row, 0));
        // SAFETY: `c` and `y` have `count` more rows.
        unsafe {
            match count {
                6 => tiles::<L, 6>(mix, c, depth, y),
                3 => tiles::<L, 3>(mix, c, depth, y),
                2 => tiles::<L, 2>(mix, c, depth, y),
                _ => tiles::<L, 1>(mix, c, depth, y),
            }
        }
        row += count;
    }
    for column in whole..columns {
        for row in 0..rows {
            // SAFETY: guaranteed by the caller.
            let y = unsafe { &mut *y.at(row, column) };
            for k in 0..depth {
                *y = L::mul_add_one(c[row * c_stride + k], m[k * columns + column], *y);
            }
        }
    }
}

#[inline(always)]
unsafe fn tiles<L: Lanes, const ROWS: usize>(
    mix: &Mix<'_>,
    c: *const f32,
    depth: usize,
    y: Grid<'_>,
) {
    let parts = COLUMNS / L::LANES;
    for tile in 0..mix.columns / COLUMNS {
        let column = tile * COLUMNS;
        // SAFETY: the tile's columns are in `m` and `y`, and the caller checked its rows.
        unsafe {
            let mut sums = [[L::splat(0.0); 2]; ROWS];
            for (row, sums) in sums.iter_mut().enumerate() {
                for (part, sum) in sums[..parts].iter_mut().enumerate() {
                    *sum = L::load(y.at(row, column + part * L::LANES));
                }
            }
            for k in 0..depth {
                let m = mix.m.as_ptr().add(k * mix.columns + column);
                for ahead in &mix.ahead[..if ROWS < 6 { 2 } else { 1 }] {
                    prefetch(m.wrapping_byte_offset(*ahead).cast());
                }
                let m = [L::load(m), L::load(m.add(COLUMNS - L::LANES))];
                for (row, sums) in sums.iter_mut().enumerate() {
                    let factor = L::splat(*c.add(row * mix.c_stride + k));
                    for (sum, m) in sums[..parts].iter_mut().zip(&m) {
                        *sum = L::mul_add(factor, *m, *sum);
                    }
                }
            }
            for (row, sums) in sums.iter().enumerate() {
                for (part, sum) in sums[..parts].iter().enumerate() {
                    L::store(y.at(row, column + part * L::LANES), *sum);
                }
            }
        }
    }
}
