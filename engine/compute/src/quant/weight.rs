//! Storage of base weights. Operations dequantise them tile by tile.

use std::sync::Arc;

use fleetune_basics::TILE_ELEMENTS;
use half::bf16;
use rayon::prelude::*;

use super::QuantizedStorage;
use crate::Result;
use crate::tensor::parallel::LIGHT_ELEMENTS_MAX;
use crate::tensor::slices::edit;
use crate::tensor::{DType, Device, Tensor};

/// A tensor of the base model in its storage format. Clones share the data.
#[derive(Clone, Debug)]
pub enum Weight {
    /// f32 of any shape.
    F32(Tensor),
    /// A matrix in a quantised format.
    Quantized(QuantizedMatrix),
}

/// A matrix in bf16, NF4, FP4, MXFP4, int8 or a block format of ggml.
#[derive(Clone, Debug)]
pub struct QuantizedMatrix {
    storage: Arc<dyn QuantizedStorage>,
    dims: [usize; 2],
}

/// Elements that a core dequantises at a time.
const GRAIN: usize = 1 << 14;

impl QuantizedMatrix {
    /// Creates a matrix from `elements`, in rows of `width` elements.
    #[must_use]
    pub fn new(elements: Arc<dyn QuantizedStorage>, width: usize) -> Self {
        let dims = [elements.count() / width.max(1), width];
        Self { storage: elements, dims }
    }

    /// Returns the number of rows and their width.
    pub fn dims2(&self) -> (usize, usize) {
        (self.dims[0], self.dims[1])
    }

    pub fn storage(&self) -> &dyn QuantizedStorage {
        self.storage.as_ref()
    }

    /// Returns all elements if they are stored as bf16.
    pub fn as_bf16(&self) -> Option<&[bf16]> {
        self.storage.as_bf16()
    }

    /// Returns the size in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.storage.bytes()
    }

    /// Dequantises the rows from `from` on to f32, as many as fit in `out`, in parallel.
    fn dequantize_into(&self, from: usize, out: &mut [f32]) -> Result<()> {
        let [_, width] = self.dims;
        let rows = (GRAIN / width).max(1);
        out.par_chunks_mut(rows * width).enumerate().try_for_each(|(task, out)| {
            self.storage.dequantize_into((from + task * rows) * width, out)
        })
    }

    fn dequantize_to_tensor(&self, from: usize, tensor: &Tensor) -> Result<()> {
        let mut dequantized = Ok(());
        edit(tensor, |out| dequantized = self.dequantize_into(from, out))?;
        dequantized
    }

    /// Dequantises the rows `ids`, on the device that stores the matrix: `[ids, in]`.
    pub(crate) fn gather(&self, ids: &[u32]) -> Result<Tensor> {
        let [_, width] = self.dims;
        if let Some(rows) = self.storage.rows_on_gpu(ids, width)? {
            return Ok(rows.into());
        }
        let rows = zeros(ids.len(), width)?;
        let mut dequantized = Ok(());
        edit(&rows, |rows| {
            let rows = rows.par_chunks_mut(width).zip(ids).with_min_len(LIGHT_ELEMENTS_MAX / width);
            dequantized = rows
                .try_for_each(|(row, id)| self.storage.dequantize_into(*id as usize * width, row));
        })?;
        dequantized.map(|()| rows)
    }

    /// Calls `each` for every tile, with its first row and its elements in f32. The tensor is
    /// overwritten by the next tile.
    pub fn tiles(&self, mut each: impl FnMut(usize, &Tensor) -> Result<()>) -> Result<()> {
        let [rows, width] = self.dims;
        // One buffer for all tiles.
        let buffer = zeros(tile_rows(width).min(rows), width)?;
        for (from, count) in self.tile_rows() {
            let tile = buffer.narrow(0, 0, count)?;
            self.dequantize_to_tensor(from, &tile)?;
            each(from, &tile)?;
        }
        Ok(())
    }

    /// Iterates over the tiles: first row and number of rows.
    fn tile_rows(&self) -> impl Iterator<Item = (usize, usize)> {
        let [rows, width] = self.dims;
        let in_tile = tile_rows(width).min(rows);
        (0..rows).step_by(in_tile.max(1)).map(move |from| (from, in_tile.min(rows - from)))
    }
}

/// Returns the number of rows per tile: whole groups of the GEMM kernel, if the width allows it.
fn tile_rows(width: usize) -> usize {
    let rows = TILE_ELEMENTS / width.max(1);
    if rows > 64 { rows / 64 * 64 } else { rows.max(1) }
}

impl Weight {
    /// Returns the shape.
    #[must_use]
    pub fn dims(&self) -> &[usize] {
        match self {
            Self::F32(value) => value.dims(),
            Self::Quantized(matrix) => &matrix.dims,
        }
    }

    /// Returns the tensor if it is not quantised.
    #[must_use]
    pub fn as_dense(&self) -> Option<&Tensor> {
        match self {
            Self::F32(value) => Some(value),
            Self::Quantized(_) => None,
        }
    }

    /// Returns the whole tensor in f32; a copy if it is quantised.
    pub fn to_f32(&self) -> Result<Tensor> {
        match self {
            Self::F32(value) => Ok(value.clone()),
            Self::Quantized(matrix) => {
                let value = zeros(matrix.dims[0], matrix.dims[1])?;
                matrix.dequantize_to_tensor(0, &value)?;
                Ok(value)
            }
        }
    }
}

fn zeros(rows: usize, width: usize) -> Result<Tensor> {
    Tensor::zeros((rows, width), DType::F32, &Device::Cpu)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ops::{Backend, F32Cpu, Output};
    use crate::quant::{Bf16, FourBit, FourBitKind, Int8};
    use crate::tensor::slices::view;

    fn waves(rows: usize, width: usize, phase: f32) -> Tensor {
        let wave = |i: usize| ((i * i) as f32 * 0.01 + i as f32 * 0.7 + phase).sin();
        let elements = (0..rows * width).map(wave).collect();
        Tensor::from_vec(elements, (rows, width), &Device::Cpu).unwrap()
    }

    /// Returns a matrix in each format. It is larger than a tile, and some rows start in the middle
    /// of a byte.
    fn matrices(rows: usize, width: usize) -> Vec<Weight> {
        let value = waves(rows, width, 0.0);
        let value = view(&value).unwrap();
        let packed: [Arc<dyn QuantizedStorage>; 5] = [
            Arc::new(FourBit::encode(&value, FourBitKind::Nf4, false)),
            Arc::new(FourBit::encode(&value, FourBitKind::Nf4, true)),
            Arc::new(FourBit::encode(&value, FourBitKind::Fp4, true)),
            Arc::new(Int8::encode(&value, width)),
            Arc::new(Bf16::encode(&value)),
        ];
        packed.into_iter().map(|p| Weight::Quantized(QuantizedMatrix::new(p, width))).collect()
    }

    fn difference(a: &Tensor, b: &Tensor) -> f32 {
        let (a, b) = (view(a).unwrap(), view(b).unwrap());
        assert_eq!(a.len(), b.len());
        a.iter().zip(b.iter()).fold(0.0, |max, (a, b)| f32::max(max, (a - b).abs()))
    }

    #[test]
    #[ignore = "slow"]
    fn a_product_by_tiles_is_the_product_with_the_whole_weight() {
        let (rows, width) = (TILE_ELEMENTS / 333 + 301, 333);
        for weight in matrices(rows, width) {
            let whole = weight.to_f32().unwrap();
            for tokens in [1, 3, 4, 37] {
                let x = waves(tokens, width, 0.5);
                let found = F32Cpu.linear(&x, &weight, None, Output::New).unwrap();
                let expected = F32Cpu.project(&x, &whole).unwrap();
                assert!(
                    difference(&found, &expected) < 1e-5,
                    "{:?}",
                    difference(&found, &expected)
                );
                if tokens < 4 {
                    assert_eq!(difference(&found, &expected), 0.0);
                }
            }
            let dy = waves(5, rows, 0.25);
            let found = F32Cpu.linear_dx(&dy, &weight, None, Output::New).unwrap();
            let expected = F32Cpu.project_dx(&dy, &whole).unwrap();
            assert!(difference(&found, &expected) < 2e-4, "{:?}", difference(&found, &expected));
        }
    }

    #[test]
    fn rows_are_gathered_out_of_the_packed() {
        for weight in matrices(20, 33) {
            let ids = [19, 0, 7, 7];
            let expected = F32Cpu.gather(&weight.to_f32().unwrap(), &ids).unwrap();
            assert_eq!(difference(&F32Cpu.embedding(&weight, &ids).unwrap(), &expected), 0.0);
        }
    }
}
