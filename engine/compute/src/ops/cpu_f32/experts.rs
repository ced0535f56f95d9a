//! The products of one expert in f32, on one core.

use std::ops::Range;

use fleetune_basics::TILE_ELEMENTS;

use super::matmul::{Cores, Strides, sgemm};
use super::{GEMM_TOKENS_MIN, rows::dots};
use crate::Result;
use crate::ops::cpu_experts::{Expert, Products, buffer};
use crate::quant::Elements;
use crate::tensor::slices::upcast;

/// Tiles have a multiple of this number of rows, whole groups of the GEMM kernel.
const TILE_STEP: usize = 64;

/// See [`Products`].
#[derive(Debug, Default)]
pub(super) struct F32Products {
    /// Rows of a weight that is not stored in f32.
    tile: Vec<f32>,
}

impl F32Products {
    /// Returns `rows` of `w` in f32.
    fn rows<'a>(&'a mut self, w: Expert<'a>, rows: &Range<usize>) -> Result<&'a [f32]> {
        let indices = w.indices(rows);
        let count = indices.len();
        match w.all {
            Elements::F32(all) => return Ok(&all[indices]),
            Elements::Bf16(all) => upcast(buffer(&mut self.tile, count), &all[indices]),
            Elements::Stored(all) => {
                all.dequantize_into(indices.start, buffer(&mut self.tile, count))?
            }
        }
        Ok(&self.tile[..count])
    }
}

impl Products for F32Products {
    type N = f32;

    fn linear(&mut self, y: &mut [f32], x: &[f32], w: Expert<'_>, add: bool) -> Result<()> {
        let (tokens, Expert { outs, ins, .. }) = (x.len() / w.ins, w);
        for rows in w.tiles(TILE_ELEMENTS, TILE_STEP) {
            let tile = self.rows(w, &rows)?;
            if tokens < GEMM_TOKENS_MIN && !add {
                for (y, x) in y.chunks_exact_mut(outs).zip(x.chunks_exact(ins)) {
                    dots(&mut y[rows.clone()], x, tile);
                }
                continue;
            }
            let y = (&mut y[rows.start..], Strides::rows_of(outs));
            let (x, tile) = ((x, Strides::rows_of(ins)), (tile, Strides::of([1, ins])));
            sgemm((tokens, rows.len(), ins), y, x, tile, add, Cores::One);
        }
        Ok(())
    }

    fn linear_dx(&mut self, dx: &mut [f32], dy: &[f32], w: Expert<'_>) -> Result<()> {
        let (tokens, wide) = (dx.len() / w.ins, Strides::rows_of(w.ins));
        for rows in w.tiles(TILE_ELEMENTS, TILE_STEP) {
            let (dy, tile) = ((&dy[rows.start..], Strides::rows_of(w.outs)), self.rows(w, &rows)?);
            let shape = (tokens, w.ins, rows.len());
            sgemm(shape, (dx, wide), dy, (tile, wide), rows.start > 0, Cores::One);
        }
        Ok(())
    }

    fn add_linear_dw(
        &mut self,
        sum: &mut [f32],
        (dy, stride): (&[f32], usize),
        outs: Range<usize>,
        (x, ins): (&[f32], usize),
    ) {
        let (dy, wide) = ((&dy[outs.start..], Strides::of([1, stride])), Strides::rows_of(ins));
        sgemm((outs.len(), ins, x.len() / ins), (sum, wide), dy, (x, wide), true, Cores::One);
    }
}
