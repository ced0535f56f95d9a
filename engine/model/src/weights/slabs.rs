//! Conversion of a matrix a few rows at a time, for experts and tables that would take several GB
//! in f32. The result has the same bits as a conversion of the whole.

use std::ops::Range;
use std::sync::Arc;

use fleetune_compute::quant::{
    Bf16, FourBit, FourBitKind, Int8, QuantizedMatrix, QuantizedStorage, Weight,
};
use fleetune_compute::tensor::Tensor;
use fleetune_compute::tensor::slices::{tensor, view};

use crate::Result;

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
        [rows, _]: [usize; 2],
        read: &dyn Fn(Range<usize>) -> Result<Tensor>,
    ) -> Result<Weight> {
        self.encode(read(0..rows)?)
    }
}
