//! Weights in ggml's block formats, as stored in a GGUF file.

use std::borrow::Cow;
use std::fmt;

use candle_core::quantized::{GgmlDType, QuantizedType};

use super::{QuantizedStorage, check_range, dequantize_blocks};
use crate::{EngineError, Result};

/// A matrix in a block format of ggml (Q4_0 … Q8_K, F16); no block spans two rows.
pub struct GgufBlocks {
    pub(crate) blocks: Box<dyn QuantizedType>,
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
