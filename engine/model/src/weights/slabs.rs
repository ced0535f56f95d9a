//! Conversion of a matrix a few rows at a time, for experts and tables that would take several GB
//! in f32.

use std::ops::Range;
use std::sync::Arc;

use fleetune_compute::quant::{
    Absmax, Bf16, Bf16Tensor, Blockwise8, FourBit, FourBitKind, Int8, QuantizedMatrix,
    QuantizedStorage, Weight,
};
use fleetune_compute::tensor::Tensor;
use fleetune_compute::tensor::slices::{downcast_bf16, tensor, view};

use crate::Result;
use crate::weights::tensor_file::zeros_bf16;

/// Elements that are in memory as f32 at a time.
const SLAB_ELEMENTS: usize = 1 << 22;

/// Storage of a matrix in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Storage {
    F32,
    Bf16,
    Int8,
    FourBit { kind: FourBitKind, double: bool },
}

/// Iterates over ranges of `step` rows; the last may be shorter.
pub(crate) fn ranges(rows: usize, step: usize) -> impl Iterator<Item = Range<usize>> {
    (0..rows).step_by(step.max(1)).map(move |from| from..rows.min(from + step.max(1)))
}

/// Iterates over the slabs of a matrix `[rows, width]`. None but the last ends within a 4-bit block.
pub(crate) fn slabs([rows, width]: [usize; 2]) -> impl Iterator<Item = Range<usize>> {
    ranges(rows, (SLAB_ELEMENTS / width.max(1)).max(1).next_multiple_of(FourBit::BLOCK))
}

/// Returns the rows of an unread or quantised matrix as f32.
pub(crate) fn rows_of(matrix: &QuantizedMatrix, rows: Range<usize>) -> Result<Tensor> {
    let width = matrix.dims2().1;
    let mut elements = vec![0.0; rows.len() * width];
    matrix.storage().dequantize_into(rows.start * width, &mut elements)?;
    tensor(elements, &[rows.len(), width])
}

impl Storage {
    /// Converts the f32 matrix `value`.
    pub(crate) fn encode(self, value: Tensor) -> Result<Weight> {
        let width = value.dim(1)?;
        let packed: Arc<dyn QuantizedStorage> = match self {
            Self::F32 => return Ok(Weight::F32(value)),
            Self::Bf16 => Arc::new(Bf16::encode(&view(&value)?)),
            Self::Int8 => Arc::new(Int8::encode(&view(&value)?, width)),
            Self::FourBit { kind, double } => {
                Arc::new(FourBit::encode(&view(&value)?, kind, double))
            }
        };
        Ok(Weight::Quantized(QuantizedMatrix::new(packed, width)))
    }

    /// Converts the matrix `[rows, width]` whose rows `read` returns as f32.
    pub(crate) fn encode_slabs(
        self,
        dims @ [rows, width]: [usize; 2],
        read: &dyn Fn(Range<usize>) -> Result<Tensor>,
    ) -> Result<Weight> {
        let each = |append: &mut dyn FnMut(&[f32])| {
            slabs(dims).try_for_each(|slab| -> Result<()> {
                fleetune_compute::memory::check()?;
                append(&view(&read(slab)?)?);
                Ok(())
            })
        };
        let count = rows * width;
        let packed: Arc<dyn QuantizedStorage> = match self {
            Self::F32 => return Ok(Weight::F32(read(0..rows)?)),
            Self::Bf16 => {
                let (mut all, mut end) = (zeros_bf16(count), 0);
                each(&mut |slab| {
                    downcast_bf16(&mut all[end..][..slab.len()], slab);
                    end += slab.len();
                })?;
                Arc::new(Bf16Tensor(tensor(all, &dims)?))
            }
            Self::Int8 => {
                let (mut codes, mut absmax) = (Vec::with_capacity(count), Vec::with_capacity(rows));
                each(&mut |slab| {
                    let slab = Int8::encode(slab, width);
                    codes.extend(slab.codes());
                    absmax.extend(slab.absmax());
                })?;
                Arc::new(Int8::from_parts(codes, absmax, width)?)
            }
            Self::FourBit { kind, double } => {
                let mut codes = Vec::with_capacity(count.div_ceil(2));
                let mut absmax = Vec::with_capacity(count.div_ceil(FourBit::BLOCK));
                each(&mut |slab| {
                    let slab = FourBit::encode(slab, kind, false);
                    codes.extend(slab.codes());
                    absmax.extend(maxima(&slab));
                })?;
                let absmax = if double { doubly_quantised(absmax) } else { Absmax::Plain(absmax) };
                Arc::new(FourBit::from_parts(kind, FourBit::BLOCK, count, codes, absmax)?)
            }
        };
        Ok(Weight::Quantized(QuantizedMatrix::new(packed, width)))
    }
}

/// Iterates over the largest magnitudes of the blocks of `weight`.
pub(crate) fn maxima(weight: &FourBit) -> impl Iterator<Item = f32> {
    (0..weight.count().div_ceil(weight.block())).map(|block| match weight.absmax() {
        Absmax::Plain(all) => all[block],
        Absmax::Double { rest, offset } => rest.get(block) + offset,
    })
}

/// Quantises the maxima of blocks around their mean.
fn doubly_quantised(mut maxima: Vec<f32>) -> Absmax {
    let offset = (maxima.iter().copied().map(f64::from).sum::<f64>() / maxima.len() as f64) as f32;
    maxima.iter_mut().for_each(|maximum| *maximum -= offset);
    Absmax::Double { rest: Blockwise8::encode(&maxima, Absmax::BLOCK), offset }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slabs_give_the_values_of_the_whole() {
        // The odd width puts the ends of most rows within a block and within a byte.
        let dims @ [rows, width] = [4277, 1001];
        assert_eq!(slabs(dims).count(), 2);
        let period: Vec<f32> =
            (0..10_007).map(|at| (at as f32).sin() * (1 + at / 700) as f32).collect();
        let all = period.repeat(rows * width / period.len() + 1);
        let read = |rows: Range<usize>| {
            tensor(all[rows.start * width..rows.end * width].to_vec(), &[rows.len(), width])
        };
        let four = |double| Storage::FourBit { kind: FourBitKind::Nf4, double };
        for (storage, tolerance) in
            [(Storage::Bf16, 0.0), (Storage::Int8, 0.0), (four(false), 0.0), (four(true), 0.2)]
        {
            let both = [storage.encode(read(0..rows).unwrap()), storage.encode_slabs(dims, &read)];
            let [whole, parts] = both.map(|weight| {
                let Weight::Quantized(matrix) = weight.unwrap() else {
                    panic!("{storage:?} is f32")
                };
                view(&rows_of(&matrix, 4200..rows).unwrap()).unwrap().to_vec()
            });
            assert!(
                whole.iter().zip(parts).all(|(a, b)| (a - b).abs() <= tolerance),
                "{storage:?}"
            );
        }
    }
}
