//! NF4 and FP4: blocks of elements, divided by their largest magnitude and encoded with 16 codes,
//! two per byte (QLoRA, arXiv 2305.14314). Codes and block constants are bit-identical to those of
//! bitsandbytes' `quantize_4bit`.

use half::bf16;

use super::codebook::{Codebook, LANES, fp4, nf4};
use super::mean::mean;
use super::{Blockwise8, QuantizedStorage, check_range, encode_blocks, nibbles};
use crate::tensor::element::Element;
use crate::{EngineError, Result};

/// A 4-bit codebook.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FourBitKind {
    /// [`nf4`].
    Nf4,
    /// [`fp4`].
    Fp4,
}

impl FourBitKind {
    /// Returns the values of the codes.
    #[must_use]
    pub fn codebook(self) -> &'static Codebook<16> {
        match self {
            Self::Nf4 => nf4(),
            Self::Fp4 => fp4(),
        }
    }
}

/// The largest magnitude of each block.
#[derive(Clone, Debug, PartialEq)]
pub enum Absmax {
    /// As f32.
    Plain(Vec<f32>),
    /// Quantised (double quantisation), after subtraction of their mean `offset`.
    Double {
        /// The maxima minus `offset`, in blocks of [`Self::BLOCK`].
        rest: Blockwise8,
        /// The mean of the maxima.
        offset: f32,
    },
}

impl Absmax {
    /// Number of maxima that share one second-level constant.
    pub const BLOCK: usize = 256;

    pub(super) fn double(plain: &[f32]) -> Self {
        let offset = mean(plain);
        let rest: Vec<f32> = plain.iter().map(|absmax| absmax - offset).collect();
        Self::Double { rest: Blockwise8::encode(&rest, Self::BLOCK), offset }
    }

    fn len(&self) -> usize {
        match self {
            Self::Plain(all) => all.len(),
            Self::Double { rest, .. } => rest.count(),
        }
    }

    fn bytes(&self) -> usize {
        match self {
            Self::Plain(all) => 4 * all.len(),
            Self::Double { rest, .. } => rest.bytes() + 4,
        }
    }

    #[inline(always)]
    fn get(&self, block: usize) -> f32 {
        match self {
            Self::Plain(all) => all[block],
            Self::Double { rest, offset } => rest.get(block) + offset,
        }
    }
}

/// 4 bits per element and a constant per block.
#[derive(Clone, Debug, PartialEq)]
pub struct FourBit {
    kind: FourBitKind,
    block: usize,
    count: usize,
    codes: Vec<u8>,
    absmax: Absmax,
}

impl FourBit {
    /// Elements per block, unless a checkpoint specifies another size.
    pub const BLOCK: usize = 64;

    /// Encodes `values` in blocks of [`Self::BLOCK`]. `double` also quantises the block constants.
    #[must_use]
    pub fn encode(values: &[f32], kind: FourBitKind, double: bool) -> Self {
        let codebook = kind.codebook();
        let mut codes = vec![0; values.len().div_ceil(2)];
        let encode = |codes: &mut [u8], values: &[f32], scale: f32| {
            let mut block = [0.0; LANES];
            block[..values.len()].copy_from_slice(values);
            let mut found = codebook.nearest_each(&block, scale);
            found[values.len()..].fill(0);
            for (byte, [upper, lower]) in codes.iter_mut().zip(found.as_chunks().0) {
                *byte = ((upper << 4) | lower) as u8;
            }
        };
        let halves = (codes.as_mut_slice(), Self::BLOCK / 2);
        let absmax = encode_blocks(halves, (values, Self::BLOCK), 1.0, encode);
        let absmax = if double { Absmax::double(&absmax) } else { Absmax::Plain(absmax) };
        Self { kind, block: Self::BLOCK, count: values.len(), codes, absmax }
    }

    /// Creates an instance from `count` elements that were encoded elsewhere in blocks of `block`.
    ///
    /// # Errors
    /// If the lengths do not match.
    pub fn from_parts(
        kind: FourBitKind,
        block: usize,
        count: usize,
        codes: Vec<u8>,
        absmax: Absmax,
    ) -> Result<Self> {
        if block < 2 || !block.is_multiple_of(2) {
            return Err(EngineError::input(format!("blocks of {block}, expected an even number")));
        }
        if codes.len() != count.div_ceil(2) {
            let found = codes.len();
            return Err(EngineError::input(format!("{count} numbers of 4 bits in {found} bytes")));
        }
        super::blocks_match(count, block, absmax.len())?;
        Ok(Self { kind, block, count, codes, absmax })
    }

    /// Returns the codes, two per byte, the first in the upper half.
    #[must_use]
    pub fn codes(&self) -> &[u8] {
        &self.codes
    }

    /// Returns the codebook.
    #[must_use]
    pub fn kind(&self) -> FourBitKind {
        self.kind
    }

    /// Returns the number of elements per block.
    #[must_use]
    pub fn block(&self) -> usize {
        self.block
    }

    /// Returns the block constants.
    #[must_use]
    pub fn absmax(&self) -> &Absmax {
        &self.absmax
    }
}

impl QuantizedStorage for FourBit {
    fn count(&self) -> usize {
        self.count
    }

    fn bytes(&self) -> usize {
        self.codes.len() + self.absmax.bytes()
    }

    fn dequantize_into(&self, from: usize, out: &mut [f32]) -> Result<()> {
        check_range(self.count, from, out.len())?;
        let mut done = 0;
        if from.is_multiple_of(self.block) {
            let scales = (from / self.block..).map(|block| self.absmax.get(block));
            let (codebook, codes) = (self.kind.codebook().values(), &self.codes[from / 2..]);
            done = nibbles::whole_blocks(codebook, (self.block, scales), codes, out);
        }
        self.dequantize_as(from + done, &mut out[done..], nibbles::scalar)
    }

    fn dequantize_into_bf16(&self, from: usize, out: &mut [bf16]) -> Result<()> {
        self.dequantize_as(from, out, nibbles::to_bf16)
    }

    fn as_four_bit(&self) -> Option<&FourBit> {
        Some(self)
    }
}

impl FourBit {
    /// Dequantises block by block; `elements` converts the elements of one block.
    fn dequantize_as<N: Element>(
        &self,
        from: usize,
        out: &mut [N],
        elements: impl Fn(&[f32; 16], f32, &[u8], &mut [N]),
    ) -> Result<()> {
        check_range(self.count, from, out.len())?;
        let codebook = self.kind.codebook().values();
        let (mut at, mut rest) = (from, out);
        while !rest.is_empty() {
            let in_block = (self.block - at % self.block).min(rest.len());
            let (mut here, later) = rest.split_at_mut(in_block);
            let absmax = self.absmax.get(at / self.block);
            let mut codes = &self.codes[at / 2..];
            // A row of odd width may start in the middle of a byte.
            if at % 2 == 1 {
                here[0] = N::downcast(codebook[usize::from(codes[0] & 15)] * absmax);
                (codes, here) = (&codes[1..], &mut here[1..]);
            }
            elements(codebook, absmax, codes, here);
            at += in_block;
            rest = later;
        }
        Ok(())
    }
}
