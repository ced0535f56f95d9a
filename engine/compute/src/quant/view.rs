//! Read access to the elements of a weight on the CPU, as they are stored.

use half::bf16;

use super::{QuantizedStorage, Weight};
use crate::Result;
use crate::tensor::slices::{View, view, view_as};

/// A weight, with the lock of its tensor if it has one.
pub(crate) enum WeightView<'a> {
    F32(View<'a>),
    Bf16(View<'a, bf16>),
    Stored(&'a dyn QuantizedStorage),
}

/// The elements of a weight; `Stored` ones have to be dequantised.
#[derive(Clone, Copy)]
pub(crate) enum Elements<'a> {
    F32(&'a [f32]),
    Bf16(&'a [bf16]),
    Stored(&'a dyn QuantizedStorage),
}

impl<'a> WeightView<'a> {
    /// # Errors
    /// If the weight's tensor is not contiguous or has another dtype.
    pub(crate) fn new(weight: &'a Weight) -> Result<Self> {
        Ok(match weight {
            Weight::F32(tensor) => Self::F32(view(tensor)?),
            Weight::Quantized(matrix) => match matrix.storage().as_tensor() {
                Some(tensor) => Self::Bf16(view_as(tensor)?),
                None => Self::Stored(matrix.storage()),
            },
        })
    }

    pub(crate) fn elements(&self) -> Elements<'_> {
        match self {
            Self::F32(elements) => Elements::F32(elements),
            Self::Bf16(elements) => Elements::Bf16(elements),
            Self::Stored(all) => all.as_bf16().map_or(Elements::Stored(*all), Elements::Bf16),
        }
    }
}
