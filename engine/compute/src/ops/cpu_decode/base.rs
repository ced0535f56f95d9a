//! The product with a weight of the base model, in tasks of some outputs each.

use std::borrow::Cow;
use std::ops::Range;

use half::{bf16, f16};

use super::dots::{Dots, STREAMS, stream_rows};
use super::grid::Grid;
use super::integer::Lookahead;
use super::kernels::Kernels;
use super::rounded::{Rounded, round};
use super::scratch::with_scratch;
use super::team::{Team, parts};
use crate::Result;
use crate::quant::panels::format::{GROUP, PANEL_ROWS};
use crate::quant::{Elements, GgufBlocks, Panels, QuantizedStorage};

/// Rows of inputs that pass by a panel together. Their sums take 4 KiB.
const TILE_ROWS: usize = 64;
/// Bytes of weights in a task, which then takes a few microseconds.
const TASK_BYTES: usize = 32 << 10;
/// Groups of inputs in a task that rounds them.
const ROUNDED_GRAIN: usize = 128;
/// Rows of floats that all inputs pass before the next ones are read.
const STRIP_ROWS: usize = 16;
/// Most rows of inputs for which dequantising weights takes much of the time.
const FEW_ROWS: usize = 16;

/// The inputs of the product.
pub(super) struct Inputs<'a> {
    /// `[rows, width]`.
    x: Cow<'a, [f32]>,
    width: usize,
    /// The number of rows and `[groups, rows]` for each tile of rows, if a layer has panels.
    rounded: Vec<(usize, Vec<Rounded>)>,
}

impl<'a> Inputs<'a> {
    pub(super) fn new(team: &Team, x: Cow<'a, [f32]>, width: usize, rounds: bool) -> Self {
        let round_tile = |x: &[f32]| {
            let rows = x.len() / width;
            let mut tile = vec![Rounded::default(); x.len() / GROUP];
            let size = ROUNDED_GRAIN.next_multiple_of(rows);
            team.chunks(&mut tile, size, |at, to| round(to, x, width, at / rows));
            (rows, tile)
        };
        let tiles = || x.chunks(TILE_ROWS * width).map(round_tile).collect();
        Self { rounded: if rounds { tiles() } else { Vec::new() }, x, width }
    }
}

/// A weight, by the way in which it is multiplied.
#[derive(Clone, Copy)]
pub(super) enum Matrix<'a> {
    /// The rows from this one on.
    Panels(&'a Panels, usize),
    F32(&'a [f32]),
    F16(&'a [f16]),
    Bf16(&'a [bf16]),
    /// The rows from this one on, converted to f32 a strip at a time.
    Dequantized(&'a dyn QuantizedStorage, usize),
}

impl<'a> Matrix<'a> {
    pub(super) fn new(elements: Elements<'a>) -> Self {
        let storage = match elements {
            Elements::F32(elements) => return Self::F32(elements),
            Elements::Bf16(elements) => return Self::Bf16(elements),
            Elements::Stored(storage) => storage,
        };
        if let Some(panels) = storage.as_panels() {
            Self::Panels(panels, 0)
        } else if let Some(elements) = storage.as_gguf().and_then(GgufBlocks::as_f16) {
            Self::F16(elements)
        } else {
            Self::Dequantized(storage, 0)
        }
    }

    /// Returns the matrix of `rows`, which have `width` elements.
    pub(super) fn rows(self, rows: Range<usize>, width: usize) -> Self {
        let elements = rows.start * width..rows.end * width;
        match self {
            Self::Panels(panels, first) => Self::Panels(panels, first + rows.start),
            Self::F32(w) => Self::F32(&w[elements]),
            Self::F16(w) => Self::F16(&w[elements]),
            Self::Bf16(w) => Self::Bf16(&w[elements]),
            Self::Dequantized(storage, first) => Self::Dequantized(storage, first + rows.start),
        }
    }

    /// Returns whether the product needs inputs that are rounded to 8 bits.
    pub(super) fn rounds_inputs(self) -> bool {
        matches!(self, Self::Panels(..))
    }

    /// Returns the number of streams in which the rows are read.
    fn streams(self) -> usize {
        if matches!(self, Self::F32(_) | Self::F16(_) | Self::Bf16(_)) { STREAMS } else { 1 }
    }

    /// Divides `outs` rows of `row_bytes` each into tasks, at least `fewest` if the rows suffice.
    /// Returns the rows of each task in every stream.
    pub(super) fn tasks(self, outs: usize, row_bytes: usize, fewest: usize) -> Vec<Range<usize>> {
        let steps = if self.streams() == 1 { outs } else { stream_rows(outs) };
        let strips = TASK_BYTES.div_ceil(STRIP_ROWS * row_bytes.max(1));
        let strips = strips.min(outs / STRIP_ROWS / fewest.max(1)).max(1);
        parts(0..steps, strips * STRIP_ROWS / self.streams()).collect()
    }

    /// Computes the columns of `y` that belong to `task`, one of [`Self::tasks`]. A product with
    /// panels prefetches `others` meanwhile.
    ///
    /// # Safety
    /// `y` must have the shape of the product, and nothing else may use those columns.
    pub(super) unsafe fn multiply(
        self,
        kernels: &Kernels,
        inputs: &Inputs<'_>,
        task: Range<usize>,
        y: Grid<'_>,
        others: [&[f32]; 2],
    ) -> Result<()> {
        const _: () = assert!(STRIP_ROWS == PANEL_ROWS);
        let (x, width) = (&*inputs.x, inputs.width);
        let groups = task.len().div_ceil(PANEL_ROWS) * inputs.rounded.len() * (width / GROUP);
        let mut others = others.map(|elements| Lookahead::new(elements, groups));
        let strip = match self {
            // Few enough to stay in the first cache.
            Self::Dequantized(..) if x.len() <= FEW_ROWS * width => STREAMS,
            _ => STRIP_ROWS / self.streams(),
        };
        for steps in parts(task, strip) {
            let count = steps.len() * width;
            let part = y.part(0, steps.start);
            // SAFETY: guaranteed by the caller.
            unsafe {
                match self {
                    Self::Panels(panels, first) => {
                        // The rows of an expert may start within a panel.
                        let (start, end) = (first + steps.start, first + steps.end);
                        let cut = end.min((start + 1).next_multiple_of(PANEL_ROWS));
                        for outs in
                            [start..cut, cut..end].into_iter().filter(|outs| !outs.is_empty())
                        {
                            let part = part.part(0, outs.start - start);
                            multiply_panel(kernels, panels, inputs, outs, part, &mut others);
                        }
                    }
                    Self::F32(w) => (kernels.dots_f32)(&Dots { x, w, width, steps }, y),
                    Self::F16(w) => (kernels.dots_f16)(&Dots { x, w, width, steps }, y),
                    Self::Bf16(w) => (kernels.dots_bf16)(&Dots { x, w, width, steps }, y),
                    Self::Dequantized(storage, first) => with_scratch(count, |w| {
                        let dequantized = storage.dequantize_into((first + steps.start) * width, w);
                        dequantized.map(|()| (kernels.dots_f32)(&Dots::whole(x, w, width), part))
                    })?,
                }
            }
        }
        Ok(())
    }
}

/// Writes the outputs `outs`, which are within one panel, to the first columns of `y`.
unsafe fn multiply_panel(
    kernels: &Kernels,
    panels: &Panels,
    inputs: &Inputs<'_>,
    outs: Range<usize>,
    y: Grid<'_>,
    others: &mut [Lookahead; 2],
) {
    let panel = panels.panel_of(outs.start);
    for (tile, (rows, x)) in inputs.rounded.iter().enumerate() {
        // SAFETY: the caller guarantees that the columns are this task's.
        with_scratch(rows * PANEL_ROWS, |sums| unsafe {
            sums.fill(0.0);
            let sums = sums.as_chunks_mut().0;
            (kernels.integer)(panels.format(), &panel, x, sums, others);
            for (row, sums) in (tile * TILE_ROWS..).zip(sums) {
                let y = y.slice(row, 0, outs.len());
                match y.as_chunks_mut().0 {
                    [whole] => *whole = *sums,
                    _ => y.copy_from_slice(&sums[outs.start % PANEL_ROWS..][..outs.len()]),
                }
            }
        });
    }
}
