//! Tensors that have a shape and take no memory, like those of PyTorch's meta device. With them an
//! adapter passes through the checks of loading while its values stay in its file.

use candle_core::{DType, Device};
use fleetune_compute::tensor::Tensor;

use crate::Result;

/// Returns zeros of any shape that share one element.
pub(super) fn placeholder(dims: &[usize]) -> Result<Tensor> {
    Ok(candle_core::Tensor::zeros((), DType::F32, &Device::Cpu)?.broadcast_as(dims)?.into())
}

pub(super) fn is_placeholder(tensor: &Tensor) -> bool {
    tensor.on_cpu().is_ok_and(|it| it.stride().last() == Some(&0))
}
