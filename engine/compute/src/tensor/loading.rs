//! Tensors that are written once and then kept, such as those of an adapter. Their memory is
//! mostly new to the process, so that page faults take longer than writing it.

use super::Tensor;
use super::slices::{allocate_with, tensor, view};
use super::transpose::write_transpose;
use crate::Result;
use crate::memory::prefault;

/// Returns an f32 tensor on the CPU. `write` must set all elements, whose values are unspecified before.
///
/// # Errors
/// Those of `write`.
pub fn load_tensor(
    shape: &[usize],
    write: impl FnOnce(&mut [f32]) -> Result<()>,
) -> Result<Tensor> {
    let (elements, written) = allocate_with(shape.iter().product(), |out: &mut [f32]| {
        prefault(out);
        write(out)
    });
    written?;
    tensor(elements, shape)
}

/// Returns `scale · xᵀ`, contiguous, on the CPU: `[rows, columns]` gives `[columns, rows]`.
///
/// # Errors
/// If `x` is not a contiguous f32 matrix.
pub fn load_transposed(x: &Tensor, scale: f32) -> Result<Tensor> {
    let ((rows, columns), elements) = (x.dims2()?, view(x)?);
    load_tensor(&[columns, rows], |out| {
        write_transpose(out, &elements, [rows, columns], scale);
        Ok(())
    })
}
