//! Access to the elements of tensors as slices. Tensors on a GPU are copied to the CPU for reading.

use std::marker::PhantomData;
use std::ops::{Deref, Range};
use std::sync::Mutex;

use candle_core::{CpuStorage, Error, InplaceOp1, Layout, Storage, StorageRef, WithDType};
use half::bf16;

use super::element::Element;
use super::parallel::zip_chunks;
use super::simd::simd_dispatch;
use super::{Data, Device, Tensor};
use crate::Result;

/// Read access to the elements of a tensor.
pub enum View<'a, N = f32> {
    /// Elements in the storage of a tensor on the CPU.
    Borrowed(StorageRef<'a>, Range<usize>),
    /// A copy of a tensor on a GPU.
    Downloaded(Vec<N>),
}

impl<N: Element> Deref for View<'_, N> {
    type Target = [N];

    fn deref(&self) -> &[N] {
        match self {
            Self::Downloaded(elements) => elements,
            Self::Borrowed(guard, range) => match &**guard {
                // `view_as` creates this variant only for a storage of this element type.
                Storage::Cpu(all) => {
                    N::cpu_storage_as_slice(all).map_or(&[], |all| &all[range.clone()])
                }
                _ => &[],
            },
        }
    }
}

/// Returns the elements of `tensor`, which must be contiguous f32.
pub fn view(tensor: &Tensor) -> Result<View<'_>> {
    view_as(tensor)
}

/// Returns the elements of `tensor`, which must be contiguous and of element type `N`.
pub fn view_as<N: Element>(tensor: &Tensor) -> Result<View<'_, N>> {
    let tensor = match &tensor.0 {
        Data::Cpu(tensor) => tensor,
        Data::Gpu(tensor) => {
            contiguous(tensor.layout())?;
            return Ok(View::Downloaded(tensor.download()?.flatten_all()?.to_vec1()?));
        }
    };
    let (guard, layout) = tensor.storage_and_layout();
    let range = contiguous(layout)?;
    match &*guard {
        Storage::Cpu(all) if N::cpu_storage_as_slice(all).is_ok() => {
            Ok(View::Borrowed(guard, range))
        }
        _ => Err(layout_error(N::DTYPE.as_str(), layout).into()),
    }
}

/// Returns the elements of an f32 matrix on the CPU, from the first to the last, and the distances
/// between its rows and between its columns. The matrix may be a slice or the transpose of another
/// tensor.
pub(crate) fn view_matrix(tensor: &Tensor) -> Result<(View<'_>, [usize; 2])> {
    view_matrix_as(tensor)
}

/// Does the same as [`view_matrix`] for a matrix with element type `N`.
pub(super) fn view_matrix_as<N: Element>(tensor: &Tensor) -> Result<(View<'_, N>, [usize; 2])> {
    let (guard, layout) = tensor.on_cpu()?.storage_and_layout();
    let (rows, columns) = layout.shape().dims2()?;
    let strides = [layout.stride()[0], layout.stride()[1]];
    let last = rows.saturating_sub(1) * strides[0] + columns.saturating_sub(1) * strides[1];
    let reach = if rows == 0 || columns == 0 { 0 } else { last + 1 };
    let range = layout.start_offset()..layout.start_offset() + reach;
    match &*guard {
        Storage::Cpu(all) if N::cpu_storage_as_slice(all).is_ok() => {
            Ok((View::Borrowed(guard, range), strides))
        }
        _ => Err(layout_error(N::DTYPE.as_str(), layout).into()),
    }
}

fn contiguous(layout: &Layout) -> candle_core::Result<Range<usize>> {
    let (from, to) =
        layout.contiguous_offsets().ok_or_else(|| layout_error("contiguous", layout))?;
    Ok(from..to)
}

fn layout_error(what: &str, layout: &Layout) -> Error {
    Error::Msg(format!("tensor {:?} is not {what}", layout.shape()))
}

/// An in-place operation that runs `F`: candle gives write access to storage only inside one.
struct Write<N, F>(Mutex<Option<F>>, PhantomData<fn(N)>);

impl<N: Element, F: FnOnce(&mut [N])> InplaceOp1 for Write<N, F> {
    fn name(&self) -> &'static str {
        "write"
    }

    fn cpu_fwd(&self, storage: &mut CpuStorage, layout: &Layout) -> candle_core::Result<()> {
        let range = contiguous(layout)?;
        let Some(all) = N::slice_mut(storage) else {
            return Err(layout_error(N::DTYPE.as_str(), layout));
        };
        if let Some(write) = self.0.lock().ok().and_then(|mut write| write.take()) {
            write(&mut all[range]);
        }
        Ok(())
    }
}

/// Calls `write` with the elements of `tensor`. The tensor must be contiguous f32 on the CPU, and no
/// [`View`] of its storage may exist.
pub fn edit(tensor: &Tensor, write: impl FnOnce(&mut [f32])) -> Result<()> {
    edit_as(tensor, write)
}

/// Does the same as [`edit`] for a tensor with element type `N`.
pub fn edit_as<N: Element>(tensor: &Tensor, write: impl FnOnce(&mut [N])) -> Result<()> {
    Ok(tensor.on_cpu()?.inplace_op1(&Write(Mutex::new(Some(write)), PhantomData))?)
}

/// Creates a tensor on the CPU from `elements`.
pub fn tensor<N: Element>(elements: Vec<N>, shape: &[usize]) -> Result<Tensor> {
    Tensor::from_vec(elements, shape, &Device::Cpu)
}

/// Returns a copy of `tensor`, which must be contiguous f32 on the CPU. Cores share the work.
pub(crate) fn parallel_copy(tensor: &Tensor) -> Result<Tensor> {
    let elements = view(tensor)?;
    let copy =
        |to: &mut [f32]| zip_chunks(to, &elements, |to, from: &[f32]| to.copy_from_slice(from));
    let (copy, ()) = allocate_with(elements.len(), copy);
    self::tensor(copy, tensor.dims())
}

/// Returns the elements that `convert` writes for those of `source`, which must be contiguous.
pub(super) fn converted<A: Element, B: Element>(
    source: &Tensor,
    convert: impl FnOnce(&mut [B], &[A]),
) -> Result<Tensor> {
    let elements = view_as::<A>(source)?;
    let (out, ()) = allocate_with::<B, ()>(elements.len(), |out| convert(out, &elements));
    tensor(out, source.dims())
}

/// Allocates `count` elements, whose values are unspecified until `write` sets them. Returns them
/// with the result of `write`.
///
/// Setting them to zero first would take an extra pass over memory, as long as many operations.
pub(crate) fn allocate_with<N: Element, T>(
    count: usize,
    write: impl FnOnce(&mut [N]) -> T,
) -> (Vec<N>, T) {
    let mut elements = Vec::<N>::with_capacity(count);
    #[expect(unsafe_code, reason = "skips a pass over memory")]
    // SAFETY: the capacity is `count`, and all bit patterns are valid for an `Element`. To the
    // compiler the assembly may have written every element, so that none is uninitialised; it
    // leaves them as they are.
    unsafe {
        std::arch::asm!("/* {0} */", in(reg) elements.as_mut_ptr(), options(nostack, preserves_flags));
        elements.set_len(count);
    }
    let answer = write(&mut elements);
    (elements, answer)
}

/// Returns the bytes of `elements` in memory.
pub(crate) fn contiguous_bytes<N: WithDType>(elements: &[N]) -> &[u8] {
    #[expect(unsafe_code, reason = "copies numbers to a GPU as they are")]
    // SAFETY: the element types of tensors are numbers without padding.
    unsafe {
        std::slice::from_raw_parts(elements.as_ptr().cast(), size_of_val(elements))
    }
}

simd_dispatch! {
    /// Converts `from` to f32.
    pub(crate) fn upcast[N: Element](to: &mut [f32], from: &[N]) {
        to.iter_mut().zip(from).for_each(|(to, from)| *to = from.upcast());
    }
}

simd_dispatch! {
    /// Converts `from` to `N`, rounded to the nearest value.
    pub(crate) fn downcast[N: Element](to: &mut [N], from: &[f32]) {
        to.iter_mut().zip(from).for_each(|(to, from)| *to = N::downcast(*from));
    }
}

simd_dispatch! {
    fn find_non_finite[N: Element](elements: &[N]) -> Option<usize> {
        // Nearly all tensors have none, and only a loop without an early exit is vectorised.
        let finite = elements.iter().fold(true, |finite, x| finite & x.upcast().is_finite());
        if finite { None } else { elements.iter().position(|x| !x.upcast().is_finite()) }
    }
}

// The functions below are not generic, so that dev builds optimise them with this crate.

/// Returns the position of the first element that is NaN or infinite.
pub fn first_non_finite(elements: &[f32]) -> Option<usize> {
    find_non_finite(elements)
}

/// Does the same as [`first_non_finite`] for bf16.
pub fn first_non_finite_bf16(elements: &[bf16]) -> Option<usize> {
    find_non_finite(elements)
}

/// Converts `from` to f32.
pub fn upcast_bf16(to: &mut [f32], from: &[bf16]) {
    upcast(to, from);
}

/// Converts `from` to bf16, rounded to the nearest value.
pub fn downcast_bf16(to: &mut [bf16], from: &[f32]) {
    downcast(to, from);
}
