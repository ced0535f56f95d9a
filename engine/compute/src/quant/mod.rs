//! Quantised weights: the formats of bitsandbytes and ggml, MXFP4 and bf16.
//!
//! ```text
//!   f32 ── encode ─▶ FourBit (NF4, FP4) │ Blockwise8 │ Int8 │ Bf16 │ GgufBlocks ◀── GGUF file
//!                         └────── dequantise: f32 elements, tile by tile ──┘
//! ```
//!
//! Encoding loses precision; dequantisation always returns the same bits. Neighbours: `ops`
//! multiplies by these weights, and `optim` encodes moments with the same codebooks.

mod bf16;
mod blockwise8;
mod codebook;
mod four_bit;
mod ggml;
mod gguf;
pub mod int4;
mod int8;
pub mod k_quants;
mod mean;
mod mxfp4;
mod nibbles;
pub(crate) mod panels;
#[cfg(test)]
mod parity;
mod view;
mod weight;

use std::any::Any;
use std::fmt::Debug;

pub use bf16::{Bf16, Bf16Tensor};
pub use blockwise8::Blockwise8;
pub use codebook::{Codebook, dynamic8, dynamic8_unsigned, fp4, nf4};
pub use four_bit::{Absmax, FourBit, FourBitKind};
pub use ggml::dequantize_blocks;
pub(crate) use ggml::f16_at;
pub use gguf::GgufBlocks;
pub use int8::Int8;
pub use mxfp4::Mxfp4;
pub use panels::Panels;
pub(crate) use view::{Elements, WeightView};
pub use weight::{QuantizedMatrix, Weight};

use rayon::prelude::*;

use crate::tensor::simd::simd_dispatch;
use crate::tensor::slices::downcast;
use crate::tensor::{DType, GpuTensor, Tensor};
use crate::{EngineError, Result};

/// Elements stored in fewer bits than f32.
pub trait QuantizedStorage: Any + Debug + Send + Sync {
    /// Returns the number of elements.
    fn count(&self) -> usize;

    /// Returns the size in bytes, block constants included.
    fn bytes(&self) -> usize;

    /// Dequantises the elements `from..from + out.len()` to f32. Formats with rows or blocks need
    /// both ends at the boundary of a row.
    ///
    /// # Errors
    /// If the range ends beyond [`Self::count`], or at a position where the format cannot be split.
    fn dequantize_into(&self, from: usize, out: &mut [f32]) -> Result<()>;

    /// Dequantises like [`Self::dequantize_into`], but to the nearest bf16.
    ///
    /// # Errors
    /// Those of [`Self::dequantize_into`].
    fn dequantize_into_bf16(&self, from: usize, out: &mut [half::bf16]) -> Result<()> {
        let mut elements = vec![0.0; out.len()];
        self.dequantize_into(from, &mut elements)?;
        downcast(out, &elements);
        Ok(())
    }

    /// Returns all elements if they are stored as bf16.
    fn as_bf16(&self) -> Option<&[half::bf16]> {
        None
    }

    /// Returns the bf16 tensor that stores all elements, if there is one.
    fn as_tensor(&self) -> Option<&Tensor> {
        None
    }

    /// Returns `self` if it is NF4 or FP4.
    fn as_four_bit(&self) -> Option<&FourBit> {
        None
    }

    /// Returns `self` if it is [`Mxfp4`].
    fn as_mxfp4(&self) -> Option<&Mxfp4> {
        None
    }

    /// Returns `self` if it is [`Int8`].
    fn as_int8(&self) -> Option<&Int8> {
        None
    }

    /// Returns `self` if it is [`GgufBlocks`].
    fn as_gguf(&self) -> Option<&GgufBlocks> {
        None
    }

    /// Returns `self` if it is [`Panels`].
    fn as_panels(&self) -> Option<&Panels> {
        None
    }

    /// Returns whether the elements are codes on a GPU.
    fn is_on_gpu(&self) -> bool {
        false
    }

    /// Dequantises rows of `width` elements to f32 on the GPU that stores them: `[ids, width]`.
    /// Returns `None` if they are not on a GPU.
    ///
    /// # Errors
    /// If the device fails.
    fn rows_on_gpu(&self, _ids: &[u32], _width: usize) -> Result<Option<GpuTensor>> {
        Ok(None)
    }

    /// Dequantises all elements to f32 or bf16 on the GPU that stores them: `[count]`. Returns
    /// `None` if they are not on a GPU.
    ///
    /// # Errors
    /// If the device fails.
    fn dequantized_on_gpu(&self, _dtype: DType) -> Result<Option<GpuTensor>> {
        Ok(None)
    }
}

/// Returns an error if a range ends beyond `count`.
pub fn check_range(count: usize, from: usize, wanted: usize) -> Result<()> {
    match from.checked_add(wanted) {
        Some(end) if end <= count => Ok(()),
        _ => Err(EngineError::internal(format!("numbers {from} and {wanted} more, of {count}"))),
    }
}

/// Returns an error if the number of block constants differs from the number of blocks.
fn blocks_match(count: usize, block: usize, constants: usize) -> Result<()> {
    if block > 0 && count.div_ceil(block) == constants {
        return Ok(());
    }
    Err(EngineError::input(format!(
        "{constants} block constants for {count} numbers in blocks of {block}"
    )))
}

/// Encodes `values` block by block, in parallel, and returns the largest magnitude of each block.
///
/// A block has `block` elements, whose codes take `space` entries. `encode` gets the codes of a
/// block, its values, and the factor that scales their largest magnitude to `largest`.
fn encode_blocks<C: Send>(
    (codes, space): (&mut [C], usize),
    (values, block): (&[f32], usize),
    largest: f32,
    encode: impl Fn(&mut [C], &[f32], f32) + Sync,
) -> Vec<f32> {
    let blocks = codes.par_chunks_mut(space).zip(values.par_chunks(block));
    let each = blocks.map(|(codes, values)| {
        let absmax = absmax(values);
        encode(codes, values, if absmax > 0.0 { largest / absmax } else { 0.0 });
        absmax
    });
    each.collect()
}

simd_dispatch! {
    /// Returns the largest magnitude, or 0 for an empty slice. NaN is ignored.
    pub(crate) fn absmax(values: &[f32]) -> f32 {
        // The number of lanes is the same for all registers. The order does not affect a maximum.
        const LANES: usize = 64;
        let mut most = [0.0f32; LANES];
        let (whole, rest) = values.as_chunks::<LANES>();
        for elements in whole {
            for (most, number) in most.iter_mut().zip(elements) {
                let size = number.abs();
                *most = if size > *most { size } else { *most };
            }
        }
        most.iter().chain(rest).fold(0.0, |most, number| f32::max(most, number.abs()))
    }
}
