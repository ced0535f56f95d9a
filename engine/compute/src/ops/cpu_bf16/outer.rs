//! GEMMs of a few rows with a long right factor: the gradients of the LoRA matrices.
//!
//! Packing the whole right factor would take longer than the multiplication. Each task therefore
//! packs some of its columns, slice by slice, and multiplies each slice while it is in the L1
//! cache.

use half::bf16;
use rayon::prelude::*;

use super::gemm::Left;
use super::kernel::{COLUMNS, ROWS};
use super::panels::{Panels, Rows};

/// Largest number of rows; with more the general GEMM is used.
pub(super) const ROWS_MAX: usize = 4 * ROWS;

/// Columns per task, whole cache lines.
const TASK_COLUMNS: usize = 4 * COLUMNS;
/// Rows of the right factor packed at a time, an even number.
const PACK_DEPTH: usize = 256;

/// Computes `left · right` in row-major order; `right` is given as rows of `columns` elements.
pub(super) fn outer(left: Left<'_>, right: &[bf16], columns: usize) -> Vec<f32> {
    let rows = left.elements.len() / left.depth.max(1);
    let firsts: Vec<usize> = (0..columns).step_by(TASK_COLUMNS).collect();
    let blocks = firsts.par_iter().map_init(Panels::default, |panels, &first| {
        let width = TASK_COLUMNS.min(columns - first);
        let mut block = vec![0.0; rows * width];
        for (index, right) in right.chunks(PACK_DEPTH * columns).enumerate() {
            let depth = (right.len() / columns).next_multiple_of(2);
            panels.pack_rows(right, (columns, depth), &(first..first + width));
            let elements = &left.elements[index * PACK_DEPTH..];
            let left = Rows { elements, stride: left.depth, count: rows };
            panels.matmul(left, (0..width, 0..depth), (&mut block, width), index > 0);
        }
        block
    });
    let blocks: Vec<Vec<f32>> = blocks.collect();
    let mut out = Vec::with_capacity(rows * columns);
    for row in 0..rows {
        for block in &blocks {
            let width = block.len() / rows;
            out.extend_from_slice(&block[row * width..(row + 1) * width]);
        }
    }
    out
}
