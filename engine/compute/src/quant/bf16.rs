//! bfloat16: the upper half of an f32.

use half::bf16;
use rayon::prelude::*;

use super::{QuantizedStorage, check_range};
use crate::Result;
use crate::tensor::Tensor;
use crate::tensor::slices::{downcast, upcast, view_as};

/// Elements that one thread rounds at a time. Smaller parts would cost more than they save.
const CHUNK: usize = 1 << 14;

/// 16 bits per element.
#[derive(Clone, Debug, PartialEq)]
pub struct Bf16(Vec<bf16>);

impl Bf16 {
    /// Rounds to the nearest value, ties to even. Values that are bf16 already do not change.
    #[must_use]
    pub fn encode(values: &[f32]) -> Self {
        let mut elements = vec![bf16::ZERO; values.len()];
        let chunks = elements.par_chunks_mut(CHUNK).zip(values.par_chunks(CHUNK));
        chunks.for_each(|(elements, values)| downcast(elements, values));
        Self(elements)
    }
}

impl QuantizedStorage for Bf16 {
    fn count(&self) -> usize {
        self.0.len()
    }

    fn bytes(&self) -> usize {
        2 * self.0.len()
    }

    fn dequantize_into(&self, from: usize, out: &mut [f32]) -> Result<()> {
        check_range(self.count(), from, out.len())?;
        upcast(out, &self.0[from..][..out.len()]);
        Ok(())
    }

    fn as_bf16(&self) -> Option<&[bf16]> {
        Some(&self.0)
    }
}

/// A tensor of bf16 values, for trainable weights and for weights on a GPU.
#[derive(Clone, Debug)]
pub struct Bf16Tensor(pub Tensor);

impl QuantizedStorage for Bf16Tensor {
    fn count(&self) -> usize {
        self.0.elem_count()
    }

    fn bytes(&self) -> usize {
        2 * self.count()
    }

    fn dequantize_into(&self, from: usize, out: &mut [f32]) -> Result<()> {
        check_range(self.count(), from, out.len())?;
        let all = view_as::<bf16>(&self.0)?;
        upcast(out, &all[from..from + out.len()]);
        Ok(())
    }

    fn as_tensor(&self) -> Option<&Tensor> {
        Some(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tensor::element::Element;

    #[test]
    fn rounding_is_that_of_the_half_crate() {
        // Every upper half, with lower halves around a tie.
        for upper in 0..=u16::MAX {
            for lower in [0, 1, 0x7fff, 0x8000, 0x8001, 0xffff] {
                let value = f32::from_bits(u32::from(upper) << 16 | lower);
                let (found, expected) = (<bf16 as Element>::downcast(value), bf16::from_f32(value));
                assert_eq!(found.to_bits(), expected.to_bits(), "{value:?}");
            }
        }
    }
}
