//! Products `x · wᵀ` with rows of f32 or bf16, read in place.
//!
//! Every output is a dot product of its own: eight partial sums, their total, and then the elements
//! beyond a multiple of eight. Tiles only decide which of them share their loads.

use half::bf16;

use super::grid::Grid;
use super::lanes::{Lanes, PARTIAL_SUMS, prefetch};
use crate::tensor::Element;

/// Registers of weights and rows of inputs in a tile. With their 12 sums they fill 16 registers.
const REGISTERS: usize = 4;
const INPUTS: usize = 3;

/// An element type of weights.
pub(super) trait Stored: Element {
    /// See [`Lanes::load_rows`].
    unsafe fn load<L: Lanes>(rows: [*const Self; 2], at: usize) -> L::Floats;
}

impl Stored for f32 {
    #[inline(always)]
    unsafe fn load<L: Lanes>(rows: [*const Self; 2], at: usize) -> L::Floats {
        // SAFETY: guaranteed by the caller.
        unsafe { L::load_rows(rows, at) }
    }
}

impl Stored for bf16 {
    #[inline(always)]
    unsafe fn load<L: Lanes>(rows: [*const Self; 2], at: usize) -> L::Floats {
        // SAFETY: guaranteed by the caller.
        unsafe { L::load_rows_bf16(rows, at) }
    }
}

/// Prefetches the memory behind the weights at an even pace, so that it arrives during the arithmetic.
struct Stream {
    next: *const u8,
    /// Bytes for each step of a tile.
    pace: usize,
}

/// Writes the product of `x` (`[rows, width]`) and `w` (`[outs, width]`) to `y`.
///
/// # Safety
/// The CPU must have the instructions of `L`, and `[rows, outs]` of `y` must be this task's.
#[inline(always)]
pub(super) unsafe fn multiply<L: Lanes, N: Stored>(x: &[f32], w: &[N], width: usize, y: Grid<'_>) {
    let (rows, outs) = (x.len() / width, w.len() / width);
    let tile_outs = REGISTERS * L::LANES / PARTIAL_SUMS;
    let passes = rows.div_ceil(INPUTS).max(1);
    // A single pass prefetches the next tile, and several passes the weights of the next call.
    let ahead = if passes == 1 { tile_outs * width } else { w.len() };
    let mut stream = Stream {
        next: w.as_ptr().wrapping_add(ahead).cast(),
        pace: (tile_outs * PARTIAL_SUMS * size_of::<N>()).div_ceil(passes),
    };
    for row in (0..rows).step_by(INPUTS) {
        for out in (0..outs).step_by(tile_outs) {
            let w = &w[out * width..(out + tile_outs).min(outs) * width];
            let (x, y) = (&x[row * width..], y.part(row, out));
            // SAFETY: `x` has as many rows as the tile, and the caller guarantees the rest.
            unsafe {
                match rows - row {
                    1 => tile::<L, N, 1>(x, w, width, y, &mut stream),
                    2 => tile::<L, N, 2>(x, w, width, y, &mut stream),
                    _ => tile::<L, N, INPUTS>(x, w, width, y, &mut stream),
                }
            }
        }
    }
}

#[inline(always)]
unsafe fn tile<L: Lanes, N: Stored, const ROWS: usize>(
    x: &[f32],
    w: &[N],
    width: usize,
    y: Grid<'_>,
    stream: &mut Stream,
) {
    let (outs, per_register) = (w.len() / width, L::LANES / PARTIAL_SUMS);
    let whole = width - width % PARTIAL_SUMS;
    // SAFETY: all loads are within the rows of `x` and `w`; a tile that lacks rows of weights
    // repeats the last one and does not store its results.
    unsafe {
        let mut starts = [[w.as_ptr(); 2]; REGISTERS];
        for (register, starts) in starts.iter_mut().enumerate() {
            for (part, start) in starts.iter_mut().enumerate() {
                *start = start.add((register * per_register + part).min(outs - 1) * width);
            }
        }
        let mut sums = [[L::splat(0.0); ROWS]; REGISTERS];
        let mut at = 0;
        while at < whole {
            for line in 0..per_register * size_of::<N>() / 2 {
                prefetch(stream.next.wrapping_add(64 * line));
            }
            stream.next = stream.next.wrapping_add(stream.pace);
            let mut inputs = [L::splat(0.0); ROWS];
            for (row, inputs) in inputs.iter_mut().enumerate() {
                *inputs = L::load_repeated(x.as_ptr().add(row * width + at));
            }
            for (sums, starts) in sums.iter_mut().zip(&starts) {
                let weights = N::load::<L>(*starts, at);
                for (sum, inputs) in sums.iter_mut().zip(&inputs) {
                    *sum = L::mul_add(weights, *inputs, *sum);
                }
            }
            at += PARTIAL_SUMS;
        }
        for (register, sums) in sums.iter().enumerate() {
            for (row, sum) in sums.iter().enumerate() {
                let totals = L::totals(*sum);
                for (part, total) in totals[..per_register].iter().enumerate() {
                    let out = register * per_register + part;
                    if out < outs {
                        *y.at(row, out) = *total;
                    }
                }
            }
        }
        for at in whole..width {
            for out in 0..outs {
                for row in 0..ROWS {
                    let (weight, y) = (w[out * width + at].upcast(), y.at(row, out));
                    *y = L::mul_add_one(weight, x[row * width + at], *y);
                }
            }
        }
    }
}
