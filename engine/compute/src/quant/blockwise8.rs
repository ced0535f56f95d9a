//! Blocks of elements, divided by their largest magnitude and encoded with the dynamic map.

use super::{QuantizedStorage, check_range, codebook::dynamic8, encode_blocks};
use crate::Result;

/// 8 bits per element and an f32 per block (8-bit optimizers, arXiv 2110.02861).
#[derive(Clone, Debug, PartialEq)]
pub struct Blockwise8 {
    block: usize,
    codes: Vec<u8>,
    absmax: Vec<f32>,
}

/// Rounds `x` to one of 2¹⁶ numbers in [−1, 1]. bitsandbytes does this before it searches for the
/// nearest code, because its CPU kernel uses a table.
fn round_to_grid(x: f32) -> f32 {
    const HALF: f32 = 32_767.5;
    (x * HALF + HALF + 0.5).floor() / HALF - 1.0
}

impl Blockwise8 {
    /// Encodes `values` in blocks of `block` elements, as bitsandbytes' `quantize_blockwise` does
    /// on the CPU.
    #[must_use]
    pub fn encode(values: &[f32], block: usize) -> Self {
        let mut codes = vec![0; values.len()];
        let encode = |codes: &mut [u8], values: &[f32], scale: f32| {
            for (code, value) in codes.iter_mut().zip(values) {
                *code = dynamic8().nearest(round_to_grid(value * scale));
            }
        };
        let absmax = encode_blocks((&mut codes, block), (values, block), 1.0, encode);
        Self { block, codes, absmax }
    }

    /// Creates an instance from existing codes and block maxima.
    ///
    /// # Errors
    /// If the number of maxima differs from the number of blocks.
    pub fn from_parts(codes: Vec<u8>, absmax: Vec<f32>, block: usize) -> Result<Self> {
        super::blocks_match(codes.len(), block, absmax.len())?;
        Ok(Self { block, codes, absmax })
    }

    /// Returns the codes, one per element.
    #[must_use]
    pub fn codes(&self) -> &[u8] {
        &self.codes
    }

    /// Returns the largest magnitude of each block.
    #[must_use]
    pub fn absmax(&self) -> &[f32] {
        &self.absmax
    }

    /// Returns element `index` as f32.
    #[must_use]
    #[inline(always)]
    pub fn get(&self, index: usize) -> f32 {
        dynamic8().values()[usize::from(self.codes[index])] * self.absmax[index / self.block]
    }
}

impl QuantizedStorage for Blockwise8 {
    fn count(&self) -> usize {
        self.codes.len()
    }

    fn bytes(&self) -> usize {
        self.codes.len() + 4 * self.absmax.len()
    }

    fn dequantize_into(&self, from: usize, out: &mut [f32]) -> Result<()> {
        check_range(self.count(), from, out.len())?;
        out.iter_mut().zip(from..).for_each(|(out, index)| *out = self.get(index));
        Ok(())
    }
}
