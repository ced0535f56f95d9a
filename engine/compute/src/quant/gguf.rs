//! Weights in ggml's block formats, as stored in a GGUF file.

use std::borrow::Cow;
use std::fmt;

use candle_core::quantized::{GgmlDType, QuantizedType};

use super::{QuantizedStorage, check_range, dequantize_blocks};
use crate::{EngineError, Result};

/// A matrix in a block format of ggml (Q4_0 … Q8_K, F16); no block spans two rows.
pub struct GgufBlocks {
    blocks: Box<dyn QuantizedType>,
    rows: usize,
    width: usize,
}

impl GgufBlocks {
    /// Creates a matrix from the bytes of `rows` rows of `width` elements.
    ///
    /// # Errors
    /// If a row is not a whole number of blocks, or if the number of bytes does not match.
    pub fn from_bytes(kind: GgmlDType, bytes: &[u8], rows: usize, width: usize) -> Result<Self> {
        let row_bytes = row_bytes(kind, width)?;
        if bytes.len() != rows * row_bytes {
            let found = bytes.len();
            return Err(EngineError::input(format!(
                "{found} bytes of {kind:?}, expected {rows} rows of {row_bytes}"
            )));
        }
        Ok(Self { blocks: kind.from_data(Cow::Borrowed(bytes)), rows, width })
    }

    /// Returns whether [`Self::multiply_rounded`] is fast: candle has vector instructions for the
    /// format.
    pub fn multiplies_fast(&self) -> bool {
        use GgmlDType::{Q2K, Q3K, Q4_0, Q4K, Q5K, Q6K, Q8_0};
        matches!(self.kind(), Q4_0 | Q8_0 | Q2K | Q3K | Q4K | Q5K | Q6K)
    }

    /// Computes `x · wᵀ`: `[tokens, width]` and `[rows, width]` give `[tokens, rows]`. `x` is rounded
    /// to 8 bits in blocks, as in llama.cpp, so that the blocks of `w` are not dequantised.
    ///
    /// # Errors
    /// If the lengths do not match.
    pub fn multiply_rounded(&self, x: &[f32], out: &mut [f32]) -> Result<()> {
        let tokens = x.len() / self.width.max(1);
        Ok(self.blocks.matmul_t((tokens, self.width, self.rows), x, out)?)
    }

    /// Returns the number of rows and their width.
    pub(crate) fn dims2(&self) -> (usize, usize) {
        (self.rows, self.width)
    }

    /// Returns the block format.
    pub fn kind(&self) -> GgmlDType {
        self.blocks.dtype()
    }

    /// Returns all elements if the format is F16.
    pub(crate) fn as_f16(&self) -> Option<&[half::f16]> {
        #[expect(unsafe_code, reason = "candle gives no other access to the blocks")]
        // SAFETY: the blocks of this format are single elements of that type.
        let elements =
            || unsafe { std::slice::from_raw_parts(self.blocks.as_ptr().cast(), self.count()) };
        (self.kind() == GgmlDType::F16).then(elements)
    }

    /// Returns the bytes of all blocks, as in the file.
    pub fn as_bytes(&self) -> &[u8] {
        #[expect(unsafe_code, reason = "candle gives no other access to the blocks")]
        // SAFETY: the blocks are structures without padding, as long as `self` unchanged.
        unsafe {
            std::slice::from_raw_parts(self.blocks.as_ptr(), self.blocks.storage_size_in_bytes())
        }
    }
}

/// Returns the number of bytes in a row of `width` elements.
///
/// # Errors
/// If the row is not a whole number of blocks.
fn row_bytes(kind: GgmlDType, width: usize) -> Result<usize> {
    let block = kind.block_size();
    if !width.is_multiple_of(block) {
        let why = format!("rows of {width} numbers in blocks of {block} ({kind:?})");
        return Err(EngineError::input(why));
    }
    Ok(width / block * kind.type_size())
}

impl QuantizedStorage for GgufBlocks {
    fn count(&self) -> usize {
        self.rows * self.width
    }

    fn bytes(&self) -> usize {
        self.blocks.storage_size_in_bytes()
    }

    fn dequantize_into(&self, from: usize, out: &mut [f32]) -> Result<()> {
        check_range(self.count(), from, out.len())?;
        if !from.is_multiple_of(self.width) || !out.len().is_multiple_of(self.width) {
            return Err(EngineError::internal("GGUF blocks: the range splits a row"));
        }
        let row_bytes = row_bytes(self.kind(), self.width)?;
        let [start, end] = [from, from + out.len()].map(|at| at / self.width * row_bytes);
        dequantize_blocks(self.kind(), &self.as_bytes()[start..end], out)
    }

    fn as_gguf(&self) -> Option<&GgufBlocks> {
        Some(self)
    }
}

impl fmt::Debug for GgufBlocks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "GgufBlocks({:?}, {} × {})", self.blocks.dtype(), self.rows, self.width)
    }
}

#[cfg(test)]
mod tests {
    use candle_core::Device;
    use candle_core::quantized::QTensor;

    use super::*;

    #[test]
    fn products_with_rounded_inputs_are_close() {
        use GgmlDType::{Q2K, Q3K, Q4_0, Q4K, Q5K, Q6K, Q8_0};
        let (rows, tokens) = (70, 3);
        let wave = |count: usize, phase: f32| -> Vec<f32> {
            (0..count).map(|i| ((i * i % 7919) as f32 * 0.37 + phase).sin()).collect()
        };
        for (kind, width) in
            [(Q4_0, 576), (Q8_0, 576), (Q2K, 512), (Q3K, 512), (Q4K, 768), (Q5K, 768), (Q6K, 256)]
        {
            let x = wave(tokens * width, 0.5);
            let values =
                candle_core::Tensor::from_vec(wave(rows * width, 0.0), (rows, width), &Device::Cpu);
            let bytes =
                QTensor::quantize(&values.unwrap(), kind).unwrap().data().unwrap().into_owned();
            let blocks = GgufBlocks::from_bytes(kind, &bytes, rows, width).unwrap();
            assert!(blocks.multiplies_fast());
            let (mut w, mut found) = (vec![0.0; rows * width], vec![0.0; tokens * rows]);
            blocks.dequantize_into(0, &mut w).unwrap();
            blocks.multiply_rounded(&x, &mut found).unwrap();
            for (at, found) in found.iter().enumerate() {
                let (x, w) = (&x[at / rows * width..][..width], &w[at % rows * width..][..width]);
                let expected: f32 = x.iter().zip(w).map(|(x, w)| x * w).sum();
                // Rounding errors of 512 inputs of up to 1/254 each, which partly cancel.
                assert!((found - expected).abs() < 0.3, "{kind:?} {at}: {found} {expected}");
            }
        }
    }
}
