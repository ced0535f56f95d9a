//! The products of one expert in bf16, on one core.
//!
//! The right factor is packed strip by strip, and all rows pass a strip while it is in the L2 cache.

use std::ops::Range;

use fleetune_basics::TILE_ELEMENTS;
use half::bf16;

use super::kernel::{COLUMNS, ROWS};
use super::pack;
use super::panels::{Panels, Rows};
use crate::Result;
use crate::ops::cpu_experts::{Expert, Products, buffer};
use crate::quant::Elements;
use crate::tensor::Element;
use crate::tensor::slices::downcast;

/// Elements of a packed strip, unless one panel has more.
const STRIP_ELEMENTS: usize = TILE_ELEMENTS / 2;
/// Elements that [`Products::linear_dx`] dequantises at a time. Each slab reads and writes all sums.
const SLAB_ELEMENTS: usize = 2 * TILE_ELEMENTS;
/// Most columns of a weight whose gradient is computed transposed, as that of LoRA's B. Transposing `dy`
/// would take longer than the product.
const NARROW: usize = 64;

/// See [`Products`].
#[derive(Debug, Default)]
pub(super) struct Bf16Products {
    panels: Panels,
    /// Dequantised rows of a weight.
    tile: Vec<bf16>,
    /// A left factor that had to be transposed, or padded to an even width.
    left: Vec<bf16>,
    /// Sums that continue from one slab to the next, or a transposed gradient.
    sums: Vec<f32>,
}

/// Returns `x`, which has rows of `width` elements, as a left factor. An odd width gets a zero more.
fn left_factor<'a>(padded: &'a mut Vec<bf16>, x: &'a [bf16], width: usize) -> Rows<'a> {
    let (count, stride) = (x.len() / width, width.next_multiple_of(2));
    if stride == width {
        return Rows { elements: x, stride, count };
    }
    let elements = buffer(padded, count * stride);
    for (to, row) in elements.chunks_exact_mut(stride).zip(x.chunks_exact(width)) {
        to[..width].copy_from_slice(row);
        to[width] = bf16::ZERO;
    }
    Rows { elements, stride, count }
}

/// Computes `out = left · right[:, columns]`, or adds it. `right` has rows of `stride` elements.
fn multiply<N: Element, M: Element>(
    panels: &mut Panels,
    (out, add): (&mut [N], bool),
    left: Rows<'_>,
    (right, stride, columns): (&[M], usize, Range<usize>),
) {
    let depth = (right.len() / stride).next_multiple_of(2);
    let strip = (STRIP_ELEMENTS / depth / COLUMNS).max(1) * COLUMNS;
    for from in columns.clone().step_by(strip) {
        panels.pack_rows(right, (stride, depth), &(from..columns.end.min(from + strip)));
        panels.matmul_whole(left, (&mut out[from - columns.start..], columns.len()), add);
    }
}

impl Products for Bf16Products {
    type N = bf16;

    fn linear(&mut self, y: &mut [bf16], x: &[bf16], w: Expert<'_>, add: bool) -> Result<()> {
        let left = left_factor(&mut self.left, x, w.ins);
        for rows in w.tiles(STRIP_ELEMENTS, COLUMNS) {
            let indices = w.indices(&rows);
            match w.all {
                Elements::F32(all) => self.panels.pack_columns(&all[indices], w.ins),
                Elements::Bf16(all) => self.panels.pack_columns(&all[indices], w.ins),
                Elements::Stored(all) => {
                    let tile = buffer(&mut self.tile, indices.len());
                    all.dequantize_into_bf16(indices.start, tile)?;
                    self.panels.pack_columns(tile, w.ins);
                }
            }
            self.panels.matmul_whole(left, (&mut y[rows.start..], w.outs), add);
        }
        Ok(())
    }

    fn linear_dx(&mut self, dx: &mut [bf16], dy: &[bf16], w: Expert<'_>) -> Result<()> {
        let Self { panels, tile, left, sums } = self;
        let (left, whole) = (left_factor(left, dy, w.outs), w.indices(&(0..w.outs)));
        match w.all {
            Elements::F32(all) => {
                multiply(panels, (dx, false), left, (&all[whole], w.ins, 0..w.ins));
            }
            Elements::Bf16(all) => {
                multiply(panels, (dx, false), left, (&all[whole], w.ins, 0..w.ins));
            }
            Elements::Stored(all) => {
                let sums = buffer(sums, dx.len());
                for rows in w.tiles(SLAB_ELEMENTS, ROWS) {
                    let indices = w.indices(&rows);
                    let tile = buffer(tile, indices.len());
                    all.dequantize_into_bf16(indices.start, tile)?;
                    let left = Rows { elements: &left.elements[rows.start..], ..left };
                    multiply(panels, (&mut *sums, rows.start > 0), left, (&*tile, w.ins, 0..w.ins));
                }
                downcast(dx, sums);
            }
        }
        Ok(())
    }

    fn add_linear_dw(
        &mut self,
        sum: &mut [f32],
        (dy, stride): (&[bf16], usize),
        outs: Range<usize>,
        (x, ins): (&[bf16], usize),
    ) {
        let depth = (x.len() / ins).next_multiple_of(2);
        let narrow = ins <= NARROW && ins < outs.len();
        let (count, from) =
            if narrow { (ins, (x, ins, 0..ins)) } else { (outs.len(), (dy, stride, outs.clone())) };
        let elements = buffer(&mut self.left, count * depth);
        pack::transposed_on_one_core(elements, from.0, (from.1, from.2), depth);
        let left = Rows { elements, stride: depth, count };
        if !narrow {
            return multiply(&mut self.panels, (sum, true), left, (x, ins, 0..ins));
        }
        let transposed = buffer(&mut self.sums, sum.len());
        multiply(&mut self.panels, (&mut *transposed, false), left, (dy, stride, outs.clone()));
        for (column, terms) in transposed.chunks_exact(outs.len()).enumerate() {
            sum[column..].iter_mut().step_by(ins).zip(terms).for_each(|(sum, term)| *sum += term);
        }
    }
}
