//! GEMMs of bf16 matrices with f32 sums (after BLIS: Van Zee and van de Geijn, 2015).
//!
//! ```text
//!   out [m, n]  =  Σ  left [m, k] · right [k, n]    right is packed per task, left read in place
//! ```
//!
//! The result is divided into rectangles, one per task. A task packs the columns of the right
//! factor it needs into the L2 cache of its core, multiplies and discards them, so that no task
//! waits for another. Every element of the result is one sum in a fixed order, independent of the
//! division. Quantised weights are dequantised beforehand, chunk by chunk, for all tasks.

use std::ops::Range;

use fleetune_basics::CHUNK_ELEMENTS;
use half::bf16;
use parking_lot::Mutex;
use rayon::prelude::*;

use super::kernel::{COLUMNS, LeftRows, MicroKernel, ROWS, SharedOutput};
use super::panels::{Panels, scratch};
use crate::Result;
use crate::quant::Elements;
use crate::tensor::element::Element;

/// Elements of the right factor (1 MiB) that fit in the L2 cache of a core together with the other
/// data.
const L2_ELEMENTS: usize = 1 << 19;

/// The left factor `[m, k]`, rows of bf16.
#[derive(Clone, Copy)]
pub(super) struct Left<'a> {
    pub(super) elements: &'a [bf16],
    /// Elements per row, a multiple of two.
    pub(super) depth: usize,
}

impl<'a> Left<'a> {
    /// Returns the rows from `row` on, limited to the elements `depths`.
    fn rows(self, row: usize, depths: Range<usize>) -> LeftRows<'a> {
        let elements = &self.elements[row * self.depth + depths.start..];
        LeftRows { elements, stride: self.depth, pairs: depths.len() / 2 }
    }
}

/// The right factor `[k, n]`.
#[derive(Clone, Copy)]
pub(super) enum Right<M> {
    /// Not transposed: `k` rows of `n` elements.
    Rows(M),
    /// Transposed: `n` rows of `k` elements.
    Columns(M),
}

/// Buffers shared by all GEMMs.
#[derive(Debug, Default)]
pub(super) struct Scratch {
    unpacked: Vec<bf16>,
    /// Panels that no task uses at the moment.
    panels: Mutex<Vec<[Panels; 2]>>,
}

/// Writes the matrix product of `main` to `out`, rows of `columns` elements, or adds it. The matrix
/// product of `low` is added to it. The right factor of `low` is small, f32 and given by rows. It
/// has fewer rows than the left factor has columns if the last of these columns are zero.
pub(super) fn multiply<N: Element>(
    scratch: &mut Scratch,
    out: &mut [N],
    columns: usize,
    main: (Left<'_>, Right<Elements<'_>>),
    low: Option<(Left<'_>, &[f32])>,
    add: bool,
) -> Result<()> {
    let depth = main.0.depth;
    let rows = out.len() / columns.max(1);
    let (mut band, mut slice) = (columns, depth);
    match main.1 {
        Right::Columns(Elements::Stored(_)) => {
            band = (CHUNK_ELEMENTS / depth.max(1)).next_multiple_of(COLUMNS).min(columns);
        }
        // Panels with the whole depth of an LM head would fit in no cache, and quantised weights
        // would be dequantised as a whole. Sums can be continued only if they are stored in f32.
        Right::Rows(_) if N::DTYPE == candle_core::DType::F32 => {
            slice = align_depth(CHUNK_ELEMENTS / columns.max(1)).min(depth);
        }
        _ => {}
    }
    let Scratch { unpacked: dequantized, panels } = scratch;
    let out = SharedOutput::of(out, columns);
    for first in (0..columns).step_by(band.max(1)) {
        let here = first..columns.min(first + band);
        for at in (0..depth).step_by(slice.max(1)) {
            let deep = slice.min(depth - at);
            let right = match main.1 {
                Right::Rows(matrix) => {
                    let (from, count) = (at * columns, deep * columns);
                    Right::Rows(dense_slice(matrix, dequantized, from, count, columns)?)
                }
                Right::Columns(matrix) => {
                    let (from, count) = (first * depth, here.len() * depth);
                    Right::Columns(dense_slice(matrix, dequantized, from, count, depth)?)
                }
            };
            let product = GemmBlock {
                left: main.0,
                depths: at..at + deep,
                right,
                columns: here.clone(),
                low: low.filter(|_| at + deep == depth),
                add: add || at > 0,
            };
            product.share(rows, &out, panels);
        }
    }
    Ok(())
}

/// Rounds `depth` down to a multiple of the step of every kernel.
fn align_depth(depth: usize) -> usize {
    const STEP: usize = 32;
    (depth / STEP * STEP).max(STEP)
}

/// Some columns of a GEMM and a part of its summed dimension, with all rows.
struct GemmBlock<'a> {
    left: Left<'a>,
    depths: Range<usize>,
    /// The part of the right factor that is needed here.
    right: Right<DenseSlice<'a>>,
    columns: Range<usize>,
    low: Option<(Left<'a>, &'a [f32])>,
    add: bool,
}

impl GemmBlock<'_> {
    fn share<N: Element>(
        &self,
        rows: usize,
        out: &SharedOutput<'_, N>,
        panels: &Mutex<Vec<[Panels; 2]>>,
    ) {
        let (height, width) = task_shape(rows, self.depths.len(), self.columns.len());
        let (down, across) = (rows.div_ceil(height), self.columns.len().div_ceil(width));
        (0..down * across).into_par_iter().with_max_len(1).for_each(|task| {
            let (row, column) = (task % down * height, self.columns.start + task / down * width);
            let rows = row..rows.min(row + height);
            let columns = column..self.columns.end.min(column + width);
            let idle = || panels.lock();
            let mut buffer = idle().pop().unwrap_or_default();
            self.multiply(rows, columns, out, &mut buffer);
            idle().push(buffer);
        });
    }

    /// Runs one task. Each block of rows of the left factor stays in the L1 cache while it is
    /// multiplied by all panels.
    fn multiply<N: Element>(
        &self,
        rows: Range<usize>,
        columns: Range<usize>,
        out: &SharedOutput<'_, N>,
        [panels, low_panels]: &mut [Panels; 2],
    ) {
        let (here, deep) = (columns.len(), self.depths.len());
        // First column of this task, relative to the columns of `right`.
        let first = columns.start - self.columns.start;
        match self.right {
            Right::Rows(DenseSlice::F32(w)) => panels.pack_rows(w, (out.columns(), deep), &columns),
            Right::Rows(DenseSlice::Bf16(w)) => {
                panels.pack_rows(w, (out.columns(), deep), &columns);
            }
            Right::Columns(DenseSlice::F32(w)) => {
                panels.pack_columns(part(w, first * deep, here * deep), deep);
            }
            Right::Columns(DenseSlice::Bf16(w)) => {
                panels.pack_columns(part(w, first * deep, here * deep), deep);
            }
        }
        if let Some((left, right)) = self.low {
            low_panels.pack_rows(right, (out.columns(), left.depth), &columns);
        }
        let mut work = MicroKernel::begin();
        for row in rows.clone().step_by(ROWS) {
            let count = ROWS.min(rows.end - row);
            let low = self.low.map(|(left, _)| left.rows(row, 0..left.depth));
            work.load_rows(count, [Some(self.left.rows(row, self.depths.clone())), low]);
            for (index, column) in (0..here).step_by(COLUMNS).enumerate() {
                let (panel, filled) = panels.panel(index);
                let low_panel = if low.is_some() { low_panels.panel(index).0 } else { &[] };
                let width = COLUMNS.min(here - column);
                #[expect(unsafe_code, reason = "tasks write into one matrix")]
                // SAFETY: the rectangles of tasks and the tiles of a task are disjoint.
                let mut target =
                    unsafe { out.part((row, count), (columns.start + column, width), self.add) };
                work.tile(filled, [panel, low_panel], &mut target);
            }
        }
    }
}

/// Returns height and width of a task's rectangle: of all whose panels stay in the L2 cache, the
/// one with the shortest estimated time.
///
/// The estimate counts multiplied tiles, packed panels and rows read. `MULTIPLY`, `PACK` and `READ`
/// are their relative costs, roughly measured.
fn task_shape(rows: usize, depth: usize, columns: usize) -> (usize, usize) {
    const MULTIPLY: usize = 8;
    const PACK: usize = 40;
    const READ: usize = 8;
    let (tiles, panels) = (rows.div_ceil(ROWS), columns.div_ceil(COLUMNS));
    let near = (L2_ELEMENTS / (COLUMNS * depth).max(1)).clamp(1, panels.max(1));
    let threads = rayon::current_num_threads();
    let down = 1..=tiles.clamp(1, 2 * threads);
    let cuts = down.flat_map(|down| (1..=near).map(move |wide| (tiles.div_ceil(down), wide)));
    let time = |&(high, wide): &(usize, usize)| {
        let tasks = tiles.div_ceil(high) * panels.div_ceil(wide);
        tasks.div_ceil(threads) * (high * wide * MULTIPLY + wide * PACK + high * READ)
    };
    let (high, wide) = cuts.min_by_key(time).unwrap_or((1, 1));
    (high * ROWS, wide * COLUMNS)
}

/// Returns `count` elements from `from` on, or fewer if an odd last row has no partner.
fn part<N>(all: &[N], from: usize, count: usize) -> &[N] {
    &all[from..(from + count).min(all.len())]
}

#[derive(Clone, Copy)]
enum DenseSlice<'a> {
    F32(&'a [f32]),
    Bf16(&'a [bf16]),
}

/// Returns the elements `from..from + count` of a matrix with rows of `width` elements. Quantised
/// elements are dequantised into `buffer`.
fn dense_slice<'a>(
    matrix: Elements<'a>,
    buffer: &'a mut Vec<bf16>,
    from: usize,
    count: usize,
    width: usize,
) -> Result<DenseSlice<'a>> {
    Ok(match matrix {
        Elements::F32(all) => DenseSlice::F32(part(all, from, count)),
        Elements::Bf16(all) => DenseSlice::Bf16(part(all, from, count)),
        Elements::Stored(packed) => {
            let buffer = scratch(buffer, count);
            let task = width * (1usize << 13).div_ceil(width.max(1));
            buffer
                .par_chunks_mut(task)
                .enumerate()
                .try_for_each(|(index, to)| packed.dequantize_into_bf16(from + index * task, to))?;
            DenseSlice::Bf16(buffer)
        }
    })
}
