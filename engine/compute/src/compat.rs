//! Functions of earlier releases. `fleetune-engine` has the paths and type names of 7ebb097.

use candle_core::quantized::GgmlDType;

use crate::ops::{RopeDirection, Span};
use crate::quant::{
    Absmax, Blockwise8, FourBit, FourBitKind, GgufBlocks, Int8, QuantizedMatrix, Weight,
};
use crate::tensor::Tensor;
use crate::{EngineError, Result};

#[doc(hidden)]
impl QuantizedMatrix {
    /// Allows products to round their inputs. None makes use of that: generation is fast with
    /// [`crate::quant::Panels`].
    #[must_use]
    pub fn rounding_inputs(self) -> Self {
        self
    }
}

#[doc(hidden)]
impl GgufBlocks {
    pub fn of_bytes(kind: GgmlDType, bytes: &[u8], rows: usize, width: usize) -> Result<Self> {
        Self::from_bytes(kind, bytes, rows, width)
    }

    /// Returns whether [`Self::multiply_rounded`] has vector instructions for the format.
    pub fn multiplies_fast(&self) -> bool {
        use GgmlDType::{Q2K, Q3K, Q4_0, Q4K, Q5K, Q6K, Q8_0};
        matches!(self.kind(), Q4_0 | Q8_0 | Q2K | Q3K | Q4K | Q5K | Q6K)
    }

    /// Computes `x · wᵀ`, with `x` rounded to 8 bits in blocks: `[tokens, width]` and
    /// `[rows, width]` give `[tokens, rows]`.
    ///
    /// # Errors
    /// If `x` has a partial row, or `out` is too short.
    pub fn multiply_rounded(&self, x: &[f32], out: &mut [f32]) -> Result<()> {
        let (rows, width) = self.dims2();
        let tokens = x.len() / width.max(1);
        if x.len() != tokens * width || out.len() < tokens * rows {
            let (inputs, outputs) = (x.len(), out.len());
            return Err(EngineError::input(format!(
                "{inputs} inputs and {outputs} outputs for a matrix of {rows} × {width}"
            )));
        }
        Ok(self.blocks.matmul_t((tokens, width, rows), x, &mut out[..tokens * rows])?)
    }
}

#[doc(hidden)]
impl Int8 {
    pub fn of_parts(codes: Vec<i8>, absmax: Vec<f32>, width: usize) -> Result<Self> {
        Self::from_parts(codes, absmax, width)
    }
}

#[doc(hidden)]
impl Blockwise8 {
    pub fn of_parts(codes: Vec<u8>, absmax: Vec<f32>, block: usize) -> Result<Self> {
        Self::from_parts(codes, absmax, block)
    }
}

#[doc(hidden)]
impl FourBit {
    pub fn of_parts(
        kind: FourBitKind,
        block: usize,
        count: usize,
        codes: Vec<u8>,
        absmax: Absmax,
    ) -> Result<Self> {
        Self::from_parts(kind, block, count, codes, absmax)
    }
}

#[doc(hidden)]
impl Weight {
    pub fn plain(&self) -> Option<&Tensor> {
        self.as_dense()
    }
}

#[doc(hidden)]
impl Span {
    pub fn lead(&self) -> usize {
        self.key_offset()
    }
}

#[doc(hidden)]
#[expect(non_upper_case_globals, reason = "names of variants")]
impl RopeDirection {
    pub const Forth: Self = Self::Forward;
    pub const Back: Self = Self::Inverse;
}
