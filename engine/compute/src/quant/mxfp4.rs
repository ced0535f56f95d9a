//! MXFP4 (arXiv 2310.10537): blocks of 32 floats of 4 bits (E2M1) that share a power of two (E8M0).

use half::bf16;

use super::{QuantizedStorage, check_range, nibbles};
use crate::tensor::element::Element;
use crate::{EngineError, Result};

/// 4.25 bits per element. Every value is exact in bf16.
#[derive(Clone, Debug, PartialEq)]
pub struct Mxfp4 {
    /// In the order of [`FourBit`](super::FourBit), so that both formats share their kernels.
    codes: Vec<u8>,
    scales: Vec<u8>,
}

impl Mxfp4 {
    /// Elements per block.
    pub const BLOCK: usize = 32;

    /// Values of the codes.
    pub const VALUES: [f32; 16] =
        [0.0, 0.5, 1.0, 1.5, 2.0, 3.0, 4.0, 6.0, -0.0, -0.5, -1.0, -1.5, -2.0, -3.0, -4.0, -6.0];

    /// Creates an instance from the tensors of a gpt-oss file. `blocks` has two codes per byte, the
    /// first in the lower half. `scales` has each block's exponent plus 127.
    ///
    /// # Errors
    /// If there are not 16 bytes of codes for each scale, or if a scale is 255, which means NaN.
    pub fn new(mut blocks: Vec<u8>, scales: Vec<u8>) -> Result<Self> {
        if blocks.len() != scales.len() * Self::BLOCK / 2 {
            let (bytes, count) = (blocks.len(), scales.len());
            return Err(EngineError::input(format!(
                "{bytes} bytes of MXFP4 codes for {count} scales, expected 16 for each; download the model again"
            )));
        }
        if let Some(block) = scales.iter().position(|scale| *scale == u8::MAX) {
            return Err(EngineError::input(format!(
                "the scale of MXFP4 block {block} is NaN; download the model again"
            )));
        }
        blocks.iter_mut().for_each(|pair| *pair = pair.rotate_left(4));
        Ok(Self { codes: blocks, scales })
    }

    /// Returns the codes, two per byte, the first in the **upper** half.
    #[must_use]
    pub fn codes(&self) -> &[u8] {
        &self.codes
    }

    /// Returns each block's exponent plus 127.
    #[must_use]
    pub fn scales(&self) -> &[u8] {
        &self.scales
    }

    /// Returns `2^(scale − 127)`.
    pub(crate) fn factor(scale: u8) -> f32 {
        // The smallest one is subnormal.
        f32::from_bits(if scale == 0 { 1 << 22 } else { u32::from(scale) << 23 })
    }

    /// Returns the codes and factors from the element `from` on, for `count` elements.
    fn blocks(&self, from: usize, count: usize) -> Result<(&[u8], impl Iterator<Item = f32>)> {
        check_range(self.count(), from, count)?;
        if !from.is_multiple_of(Self::BLOCK) {
            return Err(EngineError::internal("MXFP4: the range splits a block"));
        }
        let factors = self.scales[from / Self::BLOCK..].iter().copied().map(Self::factor);
        Ok((&self.codes[from / 2..], factors))
    }

    /// Dequantises block by block; `elements` converts the elements of one block.
    fn dequantize_as<N: Element>(
        &self,
        from: usize,
        out: &mut [N],
        elements: impl Fn(&[f32; 16], f32, &[u8], &mut [N]),
    ) -> Result<()> {
        let (codes, factors) = self.blocks(from, out.len())?;
        let blocks = out.chunks_mut(Self::BLOCK).zip(codes.chunks(Self::BLOCK / 2));
        for ((out, codes), factor) in blocks.zip(factors) {
            elements(&Self::VALUES, factor, codes, out);
        }
        Ok(())
    }
}

impl QuantizedStorage for Mxfp4 {
    fn count(&self) -> usize {
        2 * self.codes.len()
    }

    fn bytes(&self) -> usize {
        self.codes.len() + self.scales.len()
    }

    fn dequantize_into(&self, from: usize, out: &mut [f32]) -> Result<()> {
        let (codes, factors) = self.blocks(from, out.len())?;
        let done = nibbles::whole_blocks(&Self::VALUES, (Self::BLOCK, factors), codes, out);
        self.dequantize_as(from + done, &mut out[done..], nibbles::scalar)
    }

    fn dequantize_into_bf16(&self, from: usize, out: &mut [bf16]) -> Result<()> {
        self.dequantize_as(from, out, nibbles::to_bf16)
    }

    fn as_mxfp4(&self) -> Option<&Self> {
        Some(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Decodes E2M1: a sign, two bits of exponent with a bias of 1, and one bit of mantissa.
    fn e2m1(code: u8) -> f64 {
        let (exponent, half) = (i32::from(code >> 1 & 3), f64::from(code & 1) / 2.0);
        let size = if exponent == 0 { half } else { (1.0 + half) * 2f64.powi(exponent - 1) };
        if code & 8 == 0 { size } else { -size }
    }

    #[test]
    fn elements_are_codes_times_a_power_of_two_with_the_lower_half_first() {
        let blocks: Vec<u8> = (0..=255).collect();
        let scales = vec![0, 1, 100, 120, 126, 127, 128, 130, 200, 252, 127, 3, 9, 127, 125, 124];
        let stored = Mxfp4::new(blocks.clone(), scales.clone()).unwrap();
        assert_eq!((stored.count(), stored.bytes()), (512, 272));
        for (from, count) in [(0, 512), (64, 77), (512, 0)] {
            let (mut exact, mut rounded) = (vec![1.0; count], vec![bf16::ONE; count]);
            stored.dequantize_into(from, &mut exact).unwrap();
            stored.dequantize_into_bf16(from, &mut rounded).unwrap();
            for (at, (exact, rounded)) in (from..).zip(exact.iter().zip(&rounded)) {
                let code = blocks[at / 2] >> (at % 2 * 4) & 15;
                let expected = e2m1(code) * 2f64.powi(i32::from(scales[at / 32]) - 127);
                assert_eq!((f64::from(*exact), rounded.upcast()), (expected, *exact), "{at}");
            }
        }
        assert!(stored.dequantize_into(16, &mut [0.0; 32]).is_err());
        assert!(stored.dequantize_into(480, &mut [0.0; 64]).is_err());
    }

    #[test]
    fn damaged_tensors_are_refused() {
        let error = |blocks, scales| Mxfp4::new(blocks, scales).unwrap_err().to_string();
        assert!(error(vec![0; 31], vec![127; 2]).contains("31 bytes of MXFP4 codes for 2 scales"));
        assert!(error(vec![0; 32], vec![127, 255]).contains("block 1 is NaN"));
    }
}
