//! Products `x · wᵀ` with rows of floats, read in place.
//!
//! Every output is a dot product of its own: eight partial sums, their total, and then the elements
//! beyond a multiple of eight. Tiles only decide which of them share their loads.

use std::ops::Range;

use half::{bf16, f16};

use super::grid::Grid;
use super::lanes::{AHEAD, CACHE_LINE, Lanes, PARTIAL_SUMS, prefetch};
use crate::tensor::Element;

/// Parts of a matrix that are read side by side, each into a register of its own. Several long
/// streams get more of the memory's bandwidth than one.
pub(super) const STREAMS: usize = 4;

/// Steps of a tile between two prefetches.
const UNROLLED: usize = 4;

/// Rows of inputs in a tile with 16 lanes. With six, the 32 registers of AVX-512 spill.
const WIDE_INPUTS: usize = 5;

/// An element type of weights.
pub(super) trait Stored: Copy {
    /// Rows of inputs in a tile: as many as 16 registers allow.
    const INPUTS: usize = 3;

    fn to_f32(self) -> f32;

    /// See [`Lanes::load_rows`].
    unsafe fn load<L: Lanes>(rows: [*const Self; 2], at: usize) -> L::Floats;
}

macro_rules! stored {
    ($type:ty, $to_f32:path, $load:ident $(, $inputs:literal)?) => {
        impl Stored for $type {
            $(const INPUTS: usize = $inputs;)?

            #[inline(always)]
            fn to_f32(self) -> f32 {
                $to_f32(self)
            }

            #[inline(always)]
            unsafe fn load<L: Lanes>(rows: [*const Self; 2], at: usize) -> L::Floats {
                // SAFETY: guaranteed by the caller.
                unsafe { L::$load(rows, at) }
            }
        }
    };
}

stored!(f32, Element::upcast, load_rows);
stored!(f16, f16::to_f32_const, load_rows_f16);
stored!(bf16, Element::upcast, load_rows_bf16, 2);

/// The operands of some outputs of `x · wᵀ`.
pub(super) struct Dots<'a, N> {
    /// `[rows, width]`.
    pub(super) x: &'a [f32],
    /// `[outs, width]`.
    pub(super) w: &'a [N],
    pub(super) width: usize,
    /// The rows of `w` in each stream, counted from its start.
    pub(super) steps: Range<usize>,
}

/// Returns the number of rows in each stream of a matrix; the last streams may end earlier.
pub(super) fn stream_rows(outs: usize) -> usize {
    outs.div_ceil(STREAMS)
}

impl<'a, N> Dots<'a, N> {
    /// Returns the operands of all outputs.
    pub(super) fn whole(x: &'a [f32], w: &'a [N], width: usize) -> Self {
        Self { x, w, width, steps: 0..stream_rows(w.len() / width) }
    }
}

/// Prefetches the streams at an even pace, so that they arrive during the arithmetic.
struct Prefetcher {
    next: *const u8,
    /// Distance between streams, and progress from one prefetch to the next, in bytes.
    spacing: usize,
    pace: usize,
}

/// Writes the outputs of `dots` to their columns of `y` (`[rows, outs]`).
///
/// # Safety
/// The CPU must have the instructions of `L`, and those columns must be this task's.
#[inline(always)]
pub(super) unsafe fn multiply<L: Lanes, N: Stored>(dots: &Dots<'_, N>, y: Grid<'_>) {
    let Dots { x, w, width, ref steps } = *dots;
    let (rows, outs, per_register) = (x.len() / width, w.len() / width, L::LANES / PARTIAL_SUMS);
    let inputs = if L::LANES == 16 { WIDE_INPUTS } else { N::INPUTS };
    let passes = rows.div_ceil(inputs).max(1);
    // Several passes over the same weights prefetch those of the next call.
    let ahead = if passes == 1 { per_register - 1 } else { steps.len() };
    let mut prefetcher = Prefetcher {
        next: w
            .as_ptr()
            .wrapping_add((steps.start + ahead) * width)
            .wrapping_byte_add(AHEAD)
            .cast(),
        spacing: stream_rows(outs) * width * size_of::<N>(),
        pace: (UNROLLED * L::LANES * size_of::<N>()).div_ceil(passes),
    };
    for row in (0..rows).step_by(inputs) {
        for step in steps.clone().step_by(per_register) {
            let (x, y) = (&x[row * width..], y.part(row, 0));
            let tile = Tile { x, w, width, outs, steps: step..steps.end.min(step + per_register) };
            // SAFETY: `x` has as many rows as the tile, and the caller guarantees the rest.
            unsafe {
                match inputs.min(rows - row) {
                    1 => tile.multiply::<L, 1>(y, &mut prefetcher),
                    2 => tile.multiply::<L, 2>(y, &mut prefetcher),
                    3 => tile.multiply::<L, 3>(y, &mut prefetcher),
                    4 => tile.multiply::<L, 4>(y, &mut prefetcher),
                    _ => tile.multiply::<L, WIDE_INPUTS>(y, &mut prefetcher),
                }
            }
        }
    }
}

/// [`Dots`] whose sums fit in the registers.
struct Tile<'a, N> {
    x: &'a [f32],
    w: &'a [N],
    width: usize,
    outs: usize,
    steps: Range<usize>,
}

impl<N: Stored> Tile<'_, N> {
    /// Adds the products of the elements from `at` on to the partial sums.
    #[inline(always)]
    unsafe fn step<L: Lanes, const ROWS: usize>(
        &self,
        sums: &mut [[L::Floats; ROWS]; STREAMS],
        starts: &[[*const N; 2]; STREAMS],
        at: usize,
    ) {
        // SAFETY: the caller guarantees that the rows have these elements.
        unsafe {
            let mut inputs = [L::splat(0.0); ROWS];
            for (row, inputs) in inputs.iter_mut().enumerate() {
                *inputs = L::load_repeated(self.x.as_ptr().add(row * self.width + at));
            }
            for (sums, starts) in sums.iter_mut().zip(starts) {
                let weights = N::load::<L>(*starts, at);
                for (sum, inputs) in sums.iter_mut().zip(&inputs) {
                    *sum = L::mul_add(weights, *inputs, *sum);
                }
            }
        }
    }

    #[inline(always)]
    unsafe fn multiply<L: Lanes, const ROWS: usize>(&self, y: Grid<'_>, ahead: &mut Prefetcher) {
        let Self { x, w, width, outs, ref steps } = *self;
        let (spacing, whole) = (stream_rows(outs), width - width % PARTIAL_SUMS);
        // SAFETY: all loads are within the rows of `x` and `w`; a tile that lacks rows of weights
        // repeats the last one and does not store its results.
        unsafe {
            let mut starts = [[w.as_ptr(); 2]; STREAMS];
            for (stream, starts) in starts.iter_mut().enumerate() {
                for (part, start) in starts.iter_mut().enumerate() {
                    *start =
                        start.add((stream * spacing + steps.start + part).min(outs - 1) * width);
                }
            }
            let mut sums = [[L::splat(0.0); ROWS]; STREAMS];
            let mut at = 0;
            while at + UNROLLED * PARTIAL_SUMS <= whole {
                for stream in 0..STREAMS {
                    for line in 0..UNROLLED * L::LANES * size_of::<N>() / CACHE_LINE {
                        prefetch(
                            ahead.next.wrapping_add(stream * ahead.spacing + line * CACHE_LINE),
                        );
                    }
                }
                ahead.next = ahead.next.wrapping_add(ahead.pace);
                for _ in 0..UNROLLED {
                    self.step::<L, ROWS>(&mut sums, &starts, at);
                    at += PARTIAL_SUMS;
                }
            }
            while at < whole {
                self.step::<L, ROWS>(&mut sums, &starts, at);
                at += PARTIAL_SUMS;
            }
            // A loop without branches is unrolled, which keeps the sums in registers.
            let mut totals = [[[0.0; 2]; STREAMS]; ROWS];
            for (row, totals) in totals.iter_mut().enumerate() {
                *totals = L::totals([sums[0][row], sums[1][row], sums[2][row], sums[3][row]]);
            }
            for stream in 0..STREAMS {
                for part in 0..L::LANES / PARTIAL_SUMS {
                    let out = stream * spacing + steps.start + part;
                    if part < steps.len() && out < outs {
                        for (row, totals) in totals.iter().enumerate() {
                            *y.at(row, out) = totals[stream][part];
                        }
                    }
                }
            }
            for at in whole..width {
                for out in steps.clone().flat_map(|step| (step..outs).step_by(spacing)) {
                    for row in 0..ROWS {
                        let (weight, y) = (w[out * width + at].to_f32(), y.at(row, out));
                        *y = L::mul_add_one(weight, x[row * width + at], *y);
                    }
                }
            }
        }
    }
}
