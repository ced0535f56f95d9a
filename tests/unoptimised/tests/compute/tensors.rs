//! Conversions and comparisons of tensors.

use std::sync::Arc;

use fleetune_compute::ops::Backend;
use fleetune_compute::quant::{QuantizedMatrix, QuantizedStorage, Weight};
use fleetune_compute::tensor::{DType, Tensor};

pub(crate) fn elements(tensor: &Tensor) -> Vec<f32> {
    tensor.to_dtype(DType::F32).unwrap().flatten_all().unwrap().to_vec1().unwrap()
}

pub(crate) fn on(ops: &dyn Backend, tensor: &Tensor) -> Tensor {
    tensor.to_device(&ops.device()).unwrap()
}

#[track_caller]
pub(crate) fn assert_near(found: &Tensor, expected: &Tensor, tolerance: f32, what: &str) {
    assert_eq!(found.dims(), expected.dims(), "{what}");
    let (found, expected) = (elements(found), elements(expected));
    let typical = (expected.iter().map(|x| x * x).sum::<f32>() / expected.len() as f32).sqrt();
    for (at, (found, expected)) in found.iter().zip(&expected).enumerate() {
        let near = (found - expected).abs() <= tolerance * (expected.abs() + typical);
        assert!(near, "{what}: element {at} is {found}, expected {expected}");
    }
}

pub(crate) fn matrix(elements: impl QuantizedStorage, width: usize) -> Weight {
    Weight::Quantized(QuantizedMatrix::new(Arc::new(elements), width))
}
