//! Tensors that can be saved without conversion: f32 or bf16.

use fleetune_compute::quant::QuantizedMatrix;
use fleetune_compute::tensor::slices::{view, view_as};
use fleetune_compute::tensor::{DType, Tensor};
use half::bf16;
use half::slice::HalfFloatSliceExt;
use safetensors::tensor::Dtype;

use crate::Result;
use crate::weights::shards::PART;
use crate::weights::slabs::{rows_of, slabs};
use crate::weights::tensor_file::{TensorEntry, TensorFile};
use crate::weights::unread::Joined;

/// Tensor that is saved in the dtype it has in memory.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Stored<'a> {
    /// f32 or bf16, of any shape.
    Tensor(&'a Tensor),
    /// Frozen matrix, row-major, with its shape.
    Bf16(&'a [bf16], [usize; 2]),
    /// Matrix that stays in the files of the base, with its shape and its dtype there.
    Unread(&'a QuantizedMatrix, [usize; 2], Dtype),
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
        if let Some(joined) = Joined::of(matrix) {
            return Some(Self::Unread(matrix, [rows, width], joined.dtype));
        }
        let tensor = matrix.storage().as_tensor().map(Self::Tensor);
        tensor.or_else(|| Some(Self::Bf16(matrix.as_bf16()?, [rows, width])))
    }

    /// Returns the header entry of the tensor with this name.
    pub(crate) fn entry(&self, name: &str) -> TensorEntry {
        TensorEntry { name: name.to_owned(), dtype: self.dtype(), shape: self.dims().to_vec() }
    }

    fn dims(&self) -> &[usize] {
        match self {
            Self::Tensor(tensor) => tensor.dims(),
            Self::Bf16(_, dims) | Self::Unread(_, dims, _) => dims,
        }
    }

    pub(crate) fn dtype(&self) -> Dtype {
        match self {
            Self::Tensor(tensor) if tensor.dtype() != DType::BF16 => Dtype::F32,
            Self::Unread(.., dtype) => *dtype,
            _ => Dtype::BF16,
        }
    }

    /// Appends the values to `file`.
    pub(crate) fn write(&self, file: &mut TensorFile) -> Result<()> {
        match self {
            Self::Tensor(tensor) if tensor.dtype() == DType::BF16 => {
                file.write_bf16(&view_as(tensor)?)
            }
            Self::Tensor(tensor) => file.write_f32(&view(tensor)?),
            Self::Bf16(elements, _) => file.write_bf16(elements),
            Self::Unread(..) => self.for_each_f32(|part| file.write_floats(part, self.dtype())),
        }
    }

    /// Calls `each` with the values as f32, part by part.
    pub(crate) fn for_each_f32(&self, mut each: impl FnMut(&[f32]) -> Result<()>) -> Result<()> {
        let mut converted =
            |all: &[bf16]| all.chunks(PART).try_for_each(|part| each(&part.to_f32_vec()));
        match self {
            Self::Tensor(tensor) if tensor.dtype() == DType::BF16 => {
                converted(&view_as::<bf16>(tensor)?)
            }
            Self::Tensor(tensor) => each(&view(tensor)?),
            Self::Bf16(elements, _) => converted(elements),
            Self::Unread(matrix, dims, _) => {
                slabs(*dims).try_for_each(|rows| each(&view(&rows_of(matrix, rows)?)?))
            }
        }
    }
}
