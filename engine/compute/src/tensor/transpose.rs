//! Transposition of f32 matrices on the CPU, in tiles.
//!
//! candle's `t().contiguous()` uses one thread and reads one element of each cache line at a time.
//! It is the reference in tests.

use rayon::prelude::*;

use super::Tensor;
use super::parallel::rows_per_task;
use super::slices::{allocate_with, tensor, view};
use crate::Result;

/// Rows and columns of a tile: the elements of one cache line.
const TILE: usize = 16;

/// Returns `scale · xᵀ`, contiguous: `[rows, columns]` gives `[columns, rows]`.
///
/// # Errors
/// If `x` is not a contiguous f32 matrix.
pub(crate) fn scaled_transpose(x: &Tensor, scale: f32) -> Result<Tensor> {
    let (rows, columns) = x.dims2()?;
    let x = view(x)?;
    let write = |out: &mut [f32]| write_transpose(out, &x, [rows, columns], scale);
    let (out, ()) = allocate_with(x.len(), write);
    tensor(out, &[columns, rows])
}

/// Writes `scale · xᵀ` for `x` of `[rows, columns]`. Up to [`TILE`] columns take only the calling thread.
pub(super) fn write_transpose(out: &mut [f32], x: &[f32], [rows, columns]: [usize; 2], scale: f32) {
    let strips = out.par_chunks_mut(TILE * rows.max(1)).enumerate();
    strips.with_min_len(rows_per_task(TILE * rows)).for_each(|(strip, out)| {
        let width = out.len() / rows;
        // With a stride that is a power of two, the rows of `x` would evict each other from the
        // L1 cache.
        let mut tile = [[0.0; TILE]; TILE];
        for (block, x) in x.chunks(TILE * columns).enumerate() {
            for (to, row) in tile.iter_mut().zip(x.chunks_exact(columns)) {
                to[..width].copy_from_slice(&row[strip * TILE..][..width]);
            }
            for (column, out) in (0..TILE).zip(out.chunks_exact_mut(rows)) {
                for (out, row) in out[block * TILE..].iter_mut().zip(&tile) {
                    *out = row[column] * scale;
                }
            }
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tensor::loading::load_transposed;

    #[test]
    fn matches_candle_for_whole_and_partial_tiles() {
        for shape in [[1, 1], [1, 40], [40, 1], [16, 32], [17, 15], [576, 8], [1030, 131]] {
            let elements = (0..shape[0] * shape[1]).map(|i| i as f32).collect();
            let x = tensor(elements, &shape).unwrap();
            let expected = (x.t().unwrap().contiguous().unwrap() * 0.3).unwrap();
            for transpose in [scaled_transpose, load_transposed] {
                let found = transpose(&x, 0.3).unwrap();
                assert_eq!(found.dims(), expected.dims());
                assert_eq!(*view(&found).unwrap(), *view(&expected).unwrap(), "{shape:?}");
            }
        }
    }

    #[test]
    fn empty_matrices_keep_their_sizes() {
        for [rows, columns] in [[0, 3], [3, 0]] {
            let x = tensor::<f32>(Vec::new(), &[rows, columns]).unwrap();
            assert_eq!(scaled_transpose(&x, 1.0).unwrap().dims(), [columns, rows]);
        }
    }
}
