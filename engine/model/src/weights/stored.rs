//! Tensors that can be saved without conversion: f32 or bf16.

use fleetune_compute::quant::QuantizedMatrix;
use fleetune_compute::tensor::slices::{view, view_as};
use fleetune_compute::tensor::{DType, Tensor};
use half::bf16;
use safetensors::tensor::Dtype;

use crate::Result;
use crate::weights::tensor_file::TensorFile;

/// Tensor that is saved in the dtype it has in memory.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Stored<'a> {
    /// f32 or bf16, of any shape.
    Tensor(&'a Tensor),
    /// Frozen matrix, row-major, with its shape.
    Bf16(&'a [bf16], [usize; 2]),
}

impl<'a> From<&'a Tensor> for Stored<'a> {
    fn from(tensor: &'a Tensor) -> Self {
        Self::Tensor(tensor)
    }
}

impl<'a> Stored<'a> {
    /// Returns the matrix for saving; `None` if it has fewer bits than bf16.
    pub(crate) fn matrix(matrix: &'a QuantizedMatrix) -> Option<Self> {
        let (rows, width) = matrix.dims2();
        let tensor = matrix.storage().as_tensor().map(Self::Tensor);
        tensor.or_else(|| Some(Self::Bf16(matrix.as_bf16()?, [rows, width])))
    }

    pub(crate) fn dims(&self) -> &[usize] {
        match self {
            Self::Tensor(tensor) => tensor.dims(),
            Self::Bf16(_, dims) => dims,
        }
    }

    pub(crate) fn dtype(&self) -> Dtype {
        match self {
            Self::Tensor(tensor) if tensor.dtype() != DType::BF16 => Dtype::F32,
            _ => Dtype::BF16,
        }
    }

    /// Appends the values to `file`.
    pub(crate) fn write(&self, file: &mut TensorFile) -> Result<()> {
        match self {
            Self::Tensor(tensor) if tensor.dtype() == DType::BF16 => {
                file.write_elements(&view_as::<bf16>(tensor)?, bf16::to_le_bytes)
            }
            Self::Tensor(tensor) => file.write_f32(&view(tensor)?),
            Self::Bf16(elements, _) => file.write_elements(elements, bf16::to_le_bytes),
        }
    }
}
