//! Optimizer state of a tensor: one value per element, in 32, 16 or 8 bits.

use crate::tensor::{DType, Device, Tensor};
use half::bf16;
use safetensors::tensor::Dtype;

use super::codes::{CodeMap, decode, encode};
use super::rounding::Rounding;
use super::values::{BLOCK, Values};
use crate::{Result, quant};

/// Storage format of a moment.
#[derive(Clone, Copy, Debug)]
pub enum MomentFormat {
    /// f32.
    Full,
    /// bf16 with stochastic rounding. A second moment changes by a thousandth per step, which is
    /// less than the resolution of bf16 (1/256).
    Bf16,
    /// A code per element and an f32 scale per block of [`BLOCK`] elements (arXiv 2110.02861).
    Blockwise(&'static CodeMap),
}

impl MomentFormat {
    /// Returns a moment of `count` zeros.
    pub fn zeros(self, count: usize) -> Moment {
        match self {
            Self::Full => Moment::Full(vec![0.0; count]),
            Self::Bf16 => Moment::Bf16(vec![bf16::ZERO; count]),
            Self::Blockwise(map) => Moment::Blockwise {
                codes: vec![0; count],
                absmax: vec![0.0; count.div_ceil(BLOCK)],
                map,
            },
        }
    }

    /// Returns `count` zeros as tensors for `device`: one for each of [`Self::arrays`]. If `pinned`
    /// is set, they are in memory of the CPU that a GPU can access.
    ///
    /// # Errors
    /// If there is no memory left.
    pub fn tensors(self, count: usize, device: &Device, pinned: bool) -> Result<Vec<Tensor>> {
        let zeros = |(_, dtype, length)| {
            let dtype = match dtype {
                Dtype::U8 => DType::U8,
                Dtype::BF16 => DType::BF16,
                _ => DType::F32,
            };
            if pinned {
                Tensor::pinned_zeros(length, dtype, device)
            } else {
                Tensor::zeros(length, dtype, device)
            }
        };
        self.arrays(count).into_iter().map(zeros).collect()
    }

    /// Returns the size of `count` elements in bytes.
    pub fn bytes(self, count: usize) -> usize {
        match self {
            Self::Full => 4 * count,
            Self::Bf16 => 2 * count,
            Self::Blockwise(_) => count + 4 * count.div_ceil(BLOCK),
        }
    }

    /// Returns name suffix, dtype and length of the arrays that store `count` elements.
    pub fn arrays(self, count: usize) -> Vec<(&'static str, Dtype, usize)> {
        match self {
            Self::Full => vec![("", Dtype::F32, count)],
            Self::Bf16 => vec![("", Dtype::BF16, count)],
            Self::Blockwise(_) => {
                vec![("", Dtype::U8, count), (".absmax", Dtype::F32, count.div_ceil(BLOCK))]
            }
        }
    }
}

/// A moment of a range of elements.
#[derive(Clone, Debug)]
pub enum Moment {
    Full(Vec<f32>),
    Bf16(Vec<bf16>),
    Blockwise { codes: Vec<u8>, absmax: Vec<f32>, map: &'static CodeMap },
}

impl Moment {
    /// Returns the bytes of one of [`MomentFormat::arrays`].
    pub fn array_bytes(&self, array: usize) -> Vec<u8> {
        let floats = |values: &[f32]| values.iter().flat_map(|v| v.to_le_bytes()).collect();
        match self {
            Self::Full(values) => floats(values),
            Self::Bf16(values) => values.iter().flat_map(|v| v.to_le_bytes()).collect(),
            Self::Blockwise { codes, .. } if array == 0 => codes.clone(),
            Self::Blockwise { absmax, .. } => floats(absmax),
        }
    }

    /// Replaces an array by bytes that [`Self::array_bytes`] returned for the same length.
    pub fn set_array_bytes(&mut self, array: usize, bytes: &[u8]) {
        let read = |values: &mut [f32]| {
            for (value, bytes) in values.iter_mut().zip(bytes.as_chunks().0) {
                *value = f32::from_le_bytes(*bytes);
            }
        };
        match self {
            Self::Full(values) => read(values),
            Self::Bf16(values) => {
                for (value, bytes) in values.iter_mut().zip(bytes.as_chunks().0) {
                    *value = bf16::from_le_bytes(*bytes);
                }
            }
            Self::Blockwise { codes, .. } if array == 0 => codes.copy_from_slice(bytes),
            Self::Blockwise { absmax, .. } => read(absmax),
        }
    }

    /// Splits the moment into runs of `length` elements (a multiple of [`BLOCK`]); the last may be
    /// shorter.
    pub(super) fn chunks_mut(&mut self, length: usize, rounding: Rounding) -> Vec<MomentChunk<'_>> {
        match self {
            Self::Full(values) => dense_chunks(Values::F32(values), length),
            Self::Bf16(values) => dense_chunks(Values::Bf16(values, rounding), length),
            Self::Blockwise { codes, absmax, map } => {
                let absmax = absmax.chunks_mut(length / BLOCK);
                let runs = codes.chunks_mut(length).zip(absmax);
                runs.map(|(codes, absmax)| MomentChunk::Blockwise { codes, absmax, map }).collect()
            }
        }
    }
}

fn dense_chunks(values: Values<'_>, length: usize) -> Vec<MomentChunk<'_>> {
    values.chunks(length).into_iter().map(MomentChunk::Plain).collect()
}

/// A part of a moment that one thread processes.
pub(super) enum MomentChunk<'a> {
    Plain(Values<'a>),
    Blockwise { codes: &'a mut [u8], absmax: &'a mut [f32], map: &'static CodeMap },
}

impl MomentChunk<'_> {
    /// Loads the elements of block `block`, as many as `into` has.
    pub(super) fn load(&self, block: usize, into: &mut [f32]) {
        let from = block * BLOCK;
        match self {
            Self::Plain(values) => values.load(block, into),
            Self::Blockwise { codes, absmax, map } => {
                decode(map, absmax[block], &codes[from..from + into.len()], into);
            }
        }
    }

    /// Replaces the elements of block `block`.
    pub(super) fn store(&mut self, block: usize, elements: &[f32]) {
        let from = block * BLOCK;
        match self {
            Self::Plain(values) => values.store(block, elements),
            Self::Blockwise { codes, absmax, map } => {
                absmax[block] = quant::absmax(elements);
                let codes = &mut codes[from..from + elements.len()];
                encode(map, absmax[block], elements, codes);
            }
        }
    }
}
