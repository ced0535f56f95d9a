//! Tensors on the CPU or on a GPU.
//!
//! On the CPU a tensor is candle's. On a GPU it is a view of memory in [`Gpu`]; the few operations
//! of this module are kernels there. All others are methods of [`Backend`](crate::ops::Backend).

mod arithmetic;
mod columns;
pub mod element;
mod gpu;
pub mod loading;
pub(crate) mod parallel;
pub(crate) mod simd;
pub mod slices;
pub(crate) mod transpose;

use std::sync::Arc;

use candle_core::shape::ShapeWithOneHole;
pub use candle_core::{DType, Shape, WithDType};

pub use self::element::Element;
pub use self::gpu::GpuTensor;
pub(crate) use self::gpu::sample::{Sample, launch_checked, near, near_within, numbers};
use crate::gpu::Gpu;
use crate::{EngineError, Result};

/// The place where a tensor is stored.
#[derive(Clone, Debug)]
pub enum Device {
    Cpu,
    Gpu(Arc<Gpu>),
}

impl Device {
    #[must_use]
    pub fn is_cpu(&self) -> bool {
        matches!(self, Self::Cpu)
    }

    /// Waits until the device has finished all work.
    ///
    /// # Errors
    /// If the device fails.
    pub fn synchronize(&self) -> Result<()> {
        match self {
            Self::Cpu => Ok(()),
            Self::Gpu(gpu) => gpu.synchronize(),
        }
    }
}

/// An n-dimensional array of numbers. Clones and views share their data.
///
/// # Errors
/// All methods fail for shapes that do not match, for operands on different devices, and if a GPU
/// fails or has no memory left.
#[derive(Clone, Debug)]
pub struct Tensor(Data);

#[derive(Clone, Debug)]
enum Data {
    Cpu(candle_core::Tensor),
    Gpu(GpuTensor),
}

impl From<candle_core::Tensor> for Tensor {
    fn from(tensor: candle_core::Tensor) -> Self {
        Self(Data::Cpu(tensor))
    }
}

impl From<GpuTensor> for Tensor {
    fn from(tensor: GpuTensor) -> Self {
        Self(Data::Gpu(tensor))
    }
}

impl AsRef<Self> for Tensor {
    fn as_ref(&self) -> &Self {
        self
    }
}

/// Calls a method of candle's tensor or of a [`GpuTensor`].
macro_rules! either {
    ($tensor:expr, $name:ident => $call:expr) => {
        match &$tensor.0 {
            Data::Cpu($name) => Self(Data::Cpu($call?)),
            Data::Gpu($name) => Self(Data::Gpu($call?)),
        }
    };
}

impl Tensor {
    /// Creates a tensor with a copy of `elements`.
    pub fn from_slice<N: WithDType>(
        elements: &[N],
        shape: impl Into<Shape>,
        device: &Device,
    ) -> Result<Self> {
        let shape = shape.into();
        Ok(match device {
            Device::Cpu => {
                candle_core::Tensor::from_slice(elements, shape, &candle_core::Device::Cpu)?.into()
            }
            Device::Gpu(gpu) => GpuTensor::upload(gpu, elements, shape)?.into(),
        })
    }

    /// Creates a tensor from `elements`.
    pub fn from_vec<N: WithDType>(
        elements: Vec<N>,
        shape: impl Into<Shape>,
        device: &Device,
    ) -> Result<Self> {
        match device {
            Device::Cpu => {
                let (shape, cpu) = (shape.into(), &candle_core::Device::Cpu);
                Ok(candle_core::Tensor::from_vec(elements, shape, cpu)?.into())
            }
            Device::Gpu(_) => Self::from_slice(&elements, shape, device),
        }
    }

    /// Creates a tensor of zeros.
    pub fn zeros(shape: impl Into<Shape>, dtype: DType, device: &Device) -> Result<Self> {
        Ok(match device {
            Device::Cpu => {
                candle_core::Tensor::zeros(shape.into(), dtype, &candle_core::Device::Cpu)?.into()
            }
            Device::Gpu(gpu) => GpuTensor::zeros(gpu, shape.into(), dtype)?.into(),
        })
    }

    /// Creates zeros for a GPU in page-locked memory of the CPU, or on the CPU.
    pub fn pinned_zeros(shape: impl Into<Shape>, dtype: DType, device: &Device) -> Result<Self> {
        match device {
            Device::Cpu => Self::zeros(shape, dtype, device),
            Device::Gpu(gpu) => Ok(GpuTensor::pinned_zeros(gpu, shape, dtype)?.into()),
        }
    }

    /// Replaces all elements of a contiguous tensor, in place.
    pub fn overwrite<N: WithDType>(&self, elements: &[N]) -> Result<()> {
        match &self.0 {
            Data::Cpu(tensor) => {
                let cpu = &candle_core::Device::Cpu;
                let new = candle_core::Tensor::from_slice(elements, tensor.shape(), cpu)?;
                Ok(tensor.slice_set(&new, 0, 0)?)
            }
            Data::Gpu(tensor) => tensor.overwrite(elements),
        }
    }

    /// Copies the elements of `from`, which has the same shape, dtype and device, into this
    /// contiguous tensor.
    pub fn assign(&self, from: &Self) -> Result<()> {
        match &self.0 {
            Data::Cpu(to) => Ok(to.slice_set(&from.on_cpu()?.contiguous()?, 0, 0)?),
            Data::Gpu(to) => to.assign(from.on_gpu()?, 1.0),
        }
    }

    /// Returns the tensor if it is on the CPU.
    pub fn on_cpu(&self) -> Result<&candle_core::Tensor> {
        match &self.0 {
            Data::Cpu(tensor) => Ok(tensor),
            Data::Gpu(_) => Err(EngineError::internal("a tensor on a GPU, expected on the CPU")),
        }
    }

    /// Returns the tensor if it is on a GPU.
    pub(crate) fn on_gpu(&self) -> Result<&GpuTensor> {
        match &self.0 {
            Data::Cpu(_) => Err(EngineError::internal("a tensor on the CPU, expected on a GPU")),
            Data::Gpu(tensor) => Ok(tensor),
        }
    }

    /// Returns the tensor on the CPU; a copy if it is on a GPU.
    pub fn to_cpu(&self) -> Result<candle_core::Tensor> {
        match &self.0 {
            Data::Cpu(tensor) => Ok(tensor.clone()),
            Data::Gpu(tensor) => tensor.download(),
        }
    }

    /// Returns the tensor on `device`; a copy if it is on another one.
    pub fn to_device(&self, device: &Device) -> Result<Self> {
        match (&self.0, device) {
            (Data::Cpu(tensor), Device::Gpu(gpu)) => {
                Ok(GpuTensor::from_cpu(gpu, &tensor.contiguous()?)?.into())
            }
            (Data::Gpu(_), Device::Cpu) => Ok(self.to_cpu()?.into()),
            _ => Ok(self.clone()),
        }
    }

    #[must_use]
    pub fn device(&self) -> Device {
        match &self.0 {
            Data::Cpu(_) => Device::Cpu,
            Data::Gpu(tensor) => Device::Gpu(tensor.gpu().clone()),
        }
    }

    #[must_use]
    pub fn shape(&self) -> &Shape {
        match &self.0 {
            Data::Cpu(tensor) => tensor.shape(),
            Data::Gpu(tensor) => tensor.layout().shape(),
        }
    }

    #[must_use]
    pub fn dims(&self) -> &[usize] {
        self.shape().dims()
    }

    /// Returns the size of a dimension.
    pub fn dim(&self, dimension: usize) -> Result<usize> {
        let size = self.dims().get(dimension).copied();
        size.ok_or_else(|| {
            EngineError::internal(format!("dimension {dimension} of {:?}", self.dims()))
        })
    }

    /// Returns the shape of a matrix.
    pub fn dims2(&self) -> Result<(usize, usize)> {
        Ok(self.shape().dims2()?)
    }

    #[must_use]
    pub fn rank(&self) -> usize {
        self.dims().len()
    }

    #[must_use]
    pub fn elem_count(&self) -> usize {
        self.shape().elem_count()
    }

    #[must_use]
    pub fn dtype(&self) -> DType {
        match &self.0 {
            Data::Cpu(tensor) => tensor.dtype(),
            Data::Gpu(tensor) => tensor.dtype(),
        }
    }

    #[must_use]
    pub fn is_contiguous(&self) -> bool {
        match &self.0 {
            Data::Cpu(tensor) => tensor.is_contiguous(),
            Data::Gpu(tensor) => tensor.layout().is_contiguous(),
        }
    }

    /// Returns a view of `length` entries of a dimension from `start` on.
    pub fn narrow(&self, dimension: usize, start: usize, length: usize) -> Result<Self> {
        Ok(either!(self, t => t.narrow(dimension, start, length)))
    }

    /// Returns a view with the last two dimensions exchanged.
    pub fn t(&self) -> Result<Self> {
        Ok(either!(self, t => t.t()))
    }

    /// Returns the tensor with another shape; a copy if it is not contiguous. One dimension may be
    /// `()`.
    pub fn reshape(&self, shape: impl ShapeWithOneHole) -> Result<Self> {
        let shape = shape.into_shape(self.elem_count())?;
        Ok(either!(self.contiguous()?, t => t.reshape(shape)))
    }

    /// Returns the tensor with one dimension.
    pub fn flatten_all(&self) -> Result<Self> {
        self.reshape(self.elem_count())
    }

    /// Returns the tensor in row-major order; a copy if it is in another one.
    pub fn contiguous(&self) -> Result<Self> {
        if !self.is_contiguous() && columns::can_join(&[self]) {
            return columns::join(&[self]);
        }
        Ok(either!(self, t => t.contiguous()))
    }

    /// Returns a contiguous copy.
    pub fn copy(&self) -> Result<Self> {
        if columns::can_join(&[self]) {
            return columns::join(&[self]);
        }
        Ok(either!(self, t => t.copy()))
    }

    /// Returns zeros of the same shape and dtype.
    pub fn zeros_like(&self) -> Result<Self> {
        Ok(either!(self, t => t.zeros_like()))
    }

    /// Converts the elements.
    pub fn to_dtype(&self, dtype: DType) -> Result<Self> {
        let is_slice = matches!(&self.0, Data::Cpu(tensor) if tensor.is_contiguous());
        // candle converts one element at a time.
        match (self.dtype(), dtype) {
            (DType::F32, DType::BF16) if is_slice => slices::converted(self, slices::downcast_bf16),
            (DType::BF16, DType::F32) if is_slice => slices::converted(self, slices::upcast_bf16),
            _ => Ok(either!(self, t => t.to_dtype(dtype))),
        }
    }

    /// Returns a copy of the elements of a tensor with one dimension.
    pub fn to_vec1<N: WithDType>(&self) -> Result<Vec<N>> {
        Ok(self.to_cpu()?.to_vec1()?)
    }

    /// Computes the product of two matrices on the CPU. For training use
    /// [`Backend`](crate::ops::Backend).
    pub fn matmul(&self, other: &Self) -> Result<Self> {
        Ok(self.on_cpu()?.matmul(other.on_cpu()?)?.into())
    }

    /// Concatenates tensors along `dimension`.
    pub fn cat<T: AsRef<Self>>(all: &[T], dimension: usize) -> Result<Self> {
        if let [one] = all {
            return one.as_ref().contiguous();
        }
        let Some(first) = all.first() else { return Err(EngineError::internal("no tensors")) };
        let parts: Vec<&Self> = all.iter().map(AsRef::as_ref).collect();
        if dimension == 1 && columns::can_join(&parts) {
            return columns::join(&parts);
        }
        Ok(match &first.as_ref().0 {
            Data::Cpu(_) => {
                let all = all.iter().map(|t| t.as_ref().on_cpu()).collect::<Result<Vec<_>>>()?;
                candle_core::Tensor::cat(&all, dimension)?.into()
            }
            Data::Gpu(_) => {
                let all = all.iter().map(|t| t.as_ref().on_gpu()).collect::<Result<Vec<_>>>()?;
                GpuTensor::cat(&all, dimension)?.into()
            }
        })
    }
}
