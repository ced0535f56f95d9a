//! Tensors in the memory of a GPU.

pub(super) mod sample;

use std::sync::Arc;

use candle_core::{DType, Layout, Shape, WithDType};

use self::sample::{launch_checked, near};
use super::slices::contiguous_bytes;
use crate::gpu::{Arg, DeviceArray, Gpu, Launch, Memory};
use crate::{EngineError, Result};

/// A view of a block of GPU memory.
#[derive(Clone, Debug)]
pub struct GpuTensor {
    memory: Arc<Memory>,
    layout: Layout,
    dtype: DType,
}

/// An operation on two elements, as in `kernels/elementwise.cu`.
#[derive(Clone, Copy, Debug)]
pub(super) enum Operation {
    Add = 0,
    Sub = 1,
    Mul = 2,
}

impl GpuTensor {
    /// Creates a tensor whose elements are unspecified.
    pub(crate) fn uninitialized(
        gpu: &Arc<Gpu>,
        shape: impl Into<Shape>,
        dtype: DType,
    ) -> Result<Self> {
        let layout = Layout::contiguous(shape.into());
        let memory = gpu.allocate(layout.shape().elem_count() * dtype.size_in_bytes())?;
        Ok(Self { memory: Arc::new(memory), layout, dtype })
    }

    /// Creates `count` unspecified f32 in memory of [`Gpu::allocate_scratch`].
    pub(crate) fn scratch(gpu: &Arc<Gpu>, count: usize) -> Result<Self> {
        Self::scratch_of(gpu, count, DType::F32)
    }

    /// Like [`Self::scratch`], for any dtype.
    pub(crate) fn scratch_of(gpu: &Arc<Gpu>, count: usize, dtype: DType) -> Result<Self> {
        let memory = Arc::new(gpu.allocate_scratch(count * dtype.size_in_bytes())?);
        Ok(Self { memory, layout: Layout::contiguous(count), dtype })
    }

    pub(crate) fn zeros(gpu: &Arc<Gpu>, shape: impl Into<Shape>, dtype: DType) -> Result<Self> {
        let tensor = Self::uninitialized(gpu, shape, dtype)?;
        gpu.clear(tensor.address(), tensor.bytes() as usize)?;
        Ok(tensor)
    }

    /// Creates zeros in page-locked memory of the CPU, which kernels access over the bus.
    pub(crate) fn pinned_zeros(
        gpu: &Arc<Gpu>,
        shape: impl Into<Shape>,
        dtype: DType,
    ) -> Result<Self> {
        let layout = Layout::contiguous(shape.into());
        let bytes = layout.shape().elem_count() * dtype.size_in_bytes();
        let memory = gpu.allocate_pinned(bytes)?;
        gpu.clear(memory.address(), bytes)?;
        Ok(Self { memory: Arc::new(memory), layout, dtype })
    }

    /// Replaces the elements of a contiguous tensor by a copy of `elements`.
    pub(super) fn overwrite<N: WithDType>(&self, elements: &[N]) -> Result<()> {
        if self.dtype != N::DTYPE || self.count() != elements.len() || !self.layout.is_contiguous()
        {
            let (found, dtype, shape) = (elements.len(), N::DTYPE, self.layout.shape());
            let why = format!("{found} numbers of {dtype:?} for {shape:?} of {:?}", self.dtype);
            return Err(EngineError::internal(why));
        }
        self.gpu().upload(self, contiguous_bytes(elements))
    }

    /// Creates a tensor from a copy of `elements`.
    pub(crate) fn upload<N: WithDType>(
        gpu: &Arc<Gpu>,
        elements: &[N],
        shape: impl Into<Shape>,
    ) -> Result<Self> {
        let tensor = Self::uninitialized(gpu, shape, N::DTYPE)?;
        if tensor.layout.shape().elem_count() != elements.len() {
            let (found, shape) = (elements.len(), tensor.layout.shape());
            return Err(EngineError::internal(format!("{found} numbers for {shape:?}")));
        }
        gpu.upload(&tensor, contiguous_bytes(elements))?;
        Ok(tensor)
    }

    /// Copies a contiguous tensor from the CPU.
    pub(super) fn from_cpu(gpu: &Arc<Gpu>, tensor: &candle_core::Tensor) -> Result<Self> {
        macro_rules! upload {
            ($type:ty) => {
                Self::upload(
                    gpu,
                    &super::slices::view_as::<$type>(&tensor.clone().into())?,
                    tensor.shape(),
                )
            };
        }
        match tensor.dtype() {
            DType::BF16 => upload!(half::bf16),
            DType::F32 => upload!(f32),
            DType::U8 => Self::upload(gpu, &tensor.flatten_all()?.to_vec1::<u8>()?, tensor.shape()),
            DType::U32 => {
                Self::upload(gpu, &tensor.flatten_all()?.to_vec1::<u32>()?, tensor.shape())
            }
            DType::F64 => {
                Self::upload(gpu, &tensor.flatten_all()?.to_vec1::<f64>()?, tensor.shape())
            }
            other => Err(EngineError::internal(format!("a tensor of {other:?} for a GPU"))),
        }
    }

    /// Copies the tensor to the CPU.
    pub(super) fn download(&self) -> Result<candle_core::Tensor> {
        let tensor = self.contiguous()?;
        let mut bytes = vec![0; tensor.bytes() as usize];
        self.gpu().download(tensor.address(), &mut bytes)?;
        let (shape, cpu) = (self.layout.shape().dims(), &candle_core::Device::Cpu);
        Ok(candle_core::Tensor::from_raw_buffer(&bytes, self.dtype, shape, cpu)?)
    }

    pub(crate) fn gpu(&self) -> &Arc<Gpu> {
        self.memory.gpu()
    }

    pub(crate) fn layout(&self) -> &Layout {
        &self.layout
    }

    pub(crate) fn dims(&self) -> &[usize] {
        self.layout.dims()
    }

    pub(crate) fn count(&self) -> usize {
        self.layout.shape().elem_count()
    }

    pub(crate) fn dtype(&self) -> DType {
        self.dtype
    }

    /// Returns all of `memory` as bytes.
    pub(crate) fn bytes_of(memory: &Arc<Memory>) -> Self {
        let layout = Layout::contiguous(memory.bytes() as usize);
        Self { memory: memory.clone(), layout, dtype: DType::U8 }
    }

    pub(crate) fn memory(&self) -> &Arc<Memory> {
        &self.memory
    }

    /// Returns a contiguous tensor of its shape and dtype that begins at the aligned byte `offset` of `memory`.
    pub(crate) fn like_in(&self, memory: &Arc<Memory>, offset: usize) -> Self {
        let start = offset / self.dtype.size_in_bytes();
        let layout = Layout::contiguous_with_offset(self.layout.shape(), start);
        Self { memory: memory.clone(), layout, dtype: self.dtype }
    }

    fn with_layout(&self, layout: Layout) -> Self {
        Self { memory: self.memory.clone(), layout, dtype: self.dtype }
    }

    pub(crate) fn narrow(&self, dimension: usize, start: usize, length: usize) -> Result<Self> {
        Ok(self.with_layout(self.layout.narrow(dimension, start, length)?))
    }

    pub(crate) fn t(&self) -> Result<Self> {
        let rank = self.dims().len();
        if rank < 2 {
            return Err(EngineError::internal("the transpose of a tensor with one dimension"));
        }
        Ok(self.with_layout(self.layout.transpose(rank - 2, rank - 1)?))
    }

    pub(crate) fn reshape(&self, shape: impl Into<Shape>) -> Result<Self> {
        let tensor = self.contiguous()?;
        let layout = Layout::contiguous_with_offset(shape, tensor.layout.start_offset());
        Ok(tensor.with_layout(layout))
    }

    pub(crate) fn contiguous(&self) -> Result<Self> {
        if self.layout.is_contiguous() { Ok(self.clone()) } else { self.copy() }
    }

    pub(crate) fn copy(&self) -> Result<Self> {
        self.scaled(self.dtype, 1.0)
    }

    pub(super) fn zeros_like(&self) -> Result<Self> {
        Self::zeros(self.gpu(), self.layout.shape(), self.dtype)
    }

    pub(crate) fn to_dtype(&self, dtype: DType) -> Result<Self> {
        if self.dtype == dtype { Ok(self.clone()) } else { self.scaled(dtype, 1.0) }
    }

    /// Returns a contiguous copy times `scale` with another dtype.
    pub(crate) fn scaled(&self, dtype: DType, scale: f32) -> Result<Self> {
        let copy = Self::uninitialized(self.gpu(), self.layout.shape(), dtype)?;
        copy.assign(self, scale)?;
        Ok(copy)
    }

    /// Returns `self · scale + shift`.
    pub(super) fn affine(&self, scale: f32, shift: f32) -> Result<Self> {
        let from = self.contiguous()?;
        let to = Self::uninitialized(self.gpu(), self.layout.shape(), self.dtype)?;
        to.convert(&from, scale, shift)?;
        Ok(to)
    }

    fn convert(&self, from: &Self, scale: f32, shift: f32) -> Result<()> {
        let count = self.count();
        let args = [
            Arg::Out(self),
            Arg::In(from),
            Arg::U64(count as u64),
            Arg::F32(scale),
            Arg::F32(shift),
        ];
        launch_checked(&Launch::each("convert", count, &args), &[self], &|sample| {
            near(&[&sample.of(from)?.on_cpu()?.affine(scale.into(), shift.into())?.into()])
        })
    }

    /// Replaces the elements by `from · scale`. Both may have any layout of up to three dimensions.
    pub(crate) fn assign(&self, from: &Self, scale: f32) -> Result<()> {
        if self.dims() != from.dims() || self.dims().len() > 3 {
            let (found, expected) = (from.dims(), self.dims());
            return Err(EngineError::internal(format!("a copy of {found:?} to {expected:?}")));
        }
        if self.layout.is_contiguous() && from.layout.is_contiguous() {
            if self.dtype == from.dtype && scale == 1.0 {
                if self.is_pinned() || from.is_pinned() {
                    return self.gpu().transfer(self, from);
                }
                let bytes = self.bytes() as usize;
                return self.gpu().copy(self.address(), from.address(), bytes);
            }
            return self.convert(from, scale, 0.0);
        }
        let [_, rows, columns] = last_three(self.dims(), 1);
        let mut args = vec![Arg::Out(self)];
        for stride in last_three(self.layout.stride(), 0) {
            args.push(Arg::size(stride)?);
        }
        args.push(Arg::In(from));
        for stride in last_three(from.layout.stride(), 0) {
            args.push(Arg::size(stride)?);
        }
        let count = self.count();
        args.extend([
            Arg::size(rows)?,
            Arg::size(columns)?,
            Arg::U64(count as u64),
            Arg::F32(scale),
        ]);
        launch_checked(&Launch::each("copy_strided", count, &args), &[self], &|sample| {
            near(&[&sample.of(from)?.on_cpu()?.affine(scale.into(), 0.0)?.into()])
        })
    }

    pub(super) fn combine(&self, other: &Self, operation: Operation) -> Result<Self> {
        if self.dims() != other.dims() {
            let (a, b) = (self.dims(), other.dims());
            return Err(EngineError::internal(format!("{operation:?} of {a:?} and {b:?}")));
        }
        let (a, b) = (self.contiguous()?, other.contiguous()?);
        let out = Self::uninitialized(self.gpu(), self.layout.shape(), self.dtype)?;
        let count = out.count();
        let args = [
            Arg::Out(&out),
            Arg::In(&a),
            Arg::In(&b),
            Arg::U64(count as u64),
            Arg::U32(operation as u32),
        ];
        launch_checked(&Launch::each("combine", count, &args), &[&out], &|sample| {
            let [a, b] = [sample.of(&a)?.to_cpu()?, sample.of(&b)?.to_cpu()?];
            let expected = match operation {
                Operation::Add => a + b,
                Operation::Sub => a - b,
                Operation::Mul => a * b,
            };
            near(&[&expected?.into()])
        })?;
        Ok(out)
    }

    pub(super) fn cat(all: &[&Self], dimension: usize) -> Result<Self> {
        let first = all[0];
        let mut dims = first.dims().to_vec();
        dims[dimension] = all.iter().map(|tensor| tensor.dims()[dimension]).sum();
        let joined = Self::uninitialized(first.gpu(), dims, first.dtype)?;
        let mut start = 0;
        for tensor in all {
            let length = tensor.dims()[dimension];
            joined.narrow(dimension, start, length)?.assign(tensor, 1.0)?;
            start += length;
        }
        Ok(joined)
    }
}

/// Returns the last three entries, filled up with `fill` at the front.
fn last_three(all: &[usize], fill: usize) -> [usize; 3] {
    let mut three = [fill; 3];
    let from = 3 - all.len();
    three[from..].copy_from_slice(all);
    three
}

impl DeviceArray for GpuTensor {
    fn address(&self) -> u64 {
        self.memory.address() + (self.layout.start_offset() * self.dtype.size_in_bytes()) as u64
    }

    fn bytes(&self) -> u64 {
        (self.layout.shape().elem_count() * self.dtype.size_in_bytes()) as u64
    }

    fn is_pinned(&self) -> bool {
        self.memory.is_pinned()
    }

    fn dtype_code(&self) -> u32 {
        match self.dtype {
            DType::F32 => 0,
            DType::BF16 => 1,
            DType::F64 => 2,
            DType::U32 => 3,
            _ => 4,
        }
    }
}
