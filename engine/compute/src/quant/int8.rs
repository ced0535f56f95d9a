//! Weight rows as integers from −127 to 127, with one scale per row.
//!
//! This is the storage format of LLM.int8() (arXiv 2208.07339). Unlike there, activations are not
//! quantised. No outlier columns have to be kept separately, and a GEMM has only the error of the
//! weights.

use super::{QuantizedStorage, check_range, encode_blocks};
use crate::tensor::simd::simd_dispatch;
use crate::{EngineError, Result};

/// 8 bits per element and an f32 per row.
#[derive(Clone, Debug, PartialEq)]
pub struct Int8 {
    width: usize,
    codes: Vec<i8>,
    absmax: Vec<f32>,
}

const LARGEST: f32 = 127.0;

impl Int8 {
    /// Encodes rows of `width` elements: `round(x · 127 / max|row|)`, ties to even.
    #[must_use]
    pub fn encode(values: &[f32], width: usize) -> Self {
        let mut codes = vec![0; values.len()];
        let encode = |codes: &mut [i8], values: &[f32], scale: f32| {
            for (code, value) in codes.iter_mut().zip(values) {
                *code = (value * scale).round_ties_even() as i8;
            }
        };
        let absmax = encode_blocks((&mut codes, width), (values, width), LARGEST, encode);
        Self { width, codes, absmax }
    }

    /// Creates an instance from rows of `width` codes and their maxima, as bitsandbytes stores them
    /// (`weight` and `SCB`).
    ///
    /// # Errors
    /// If the number of maxima differs from the number of rows.
    pub fn from_parts(codes: Vec<i8>, absmax: Vec<f32>, width: usize) -> Result<Self> {
        super::blocks_match(codes.len(), width, absmax.len())?;
        Ok(Self { width, codes, absmax })
    }
}

impl Int8 {
    /// Returns the codes, row by row.
    #[must_use]
    pub fn codes(&self) -> &[i8] {
        &self.codes
    }

    /// Returns the largest magnitude of each row.
    #[must_use]
    pub fn absmax(&self) -> &[f32] {
        &self.absmax
    }

    /// Returns the number of elements per row.
    #[must_use]
    pub fn width(&self) -> usize {
        self.width
    }
}

simd_dispatch! {
    fn dequantize_row(out: &mut [f32], codes: &[i8], scale: f32) {
        out.iter_mut().zip(codes).for_each(|(out, code)| *out = f32::from(*code) * scale);
    }
}

impl QuantizedStorage for Int8 {
    fn as_int8(&self) -> Option<&Self> {
        Some(self)
    }

    fn count(&self) -> usize {
        self.codes.len()
    }

    fn bytes(&self) -> usize {
        self.codes.len() + 4 * self.absmax.len()
    }

    fn dequantize_into(&self, from: usize, out: &mut [f32]) -> Result<()> {
        check_range(self.count(), from, out.len())?;
        if !from.is_multiple_of(self.width) {
            return Err(EngineError::internal("8-bit weights: the range splits a row"));
        }
        let rows = self.codes[from..].chunks(self.width).zip(&self.absmax[from / self.width..]);
        for (out, (codes, absmax)) in out.chunks_mut(self.width).zip(rows) {
            dequantize_row(out, codes, absmax / LARGEST);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn row_round_trips_within_half_a_step() {
        let values: Vec<f32> = (0..96).map(|i| ((i * 37 % 61) as f32 - 30.0) * 0.013).collect();
        let held = Int8::encode(&values, 32);
        let mut found = vec![0.0; 64];
        held.dequantize_into(32, &mut found).unwrap();
        for (row, found) in values[32..].chunks(32).zip(found.chunks(32)) {
            let step = super::super::absmax(row) / 127.0;
            for (a, b) in row.iter().zip(found) {
                assert!((a - b).abs() <= step * 0.5001, "{a} {b}");
            }
            assert!(row.iter().zip(found).any(|(a, b)| a != b), "nothing was lost?");
        }
        assert!(held.dequantize_into(16, &mut found).is_err());
        assert!(held.dequantize_into(64, &mut found).is_err());
        assert_eq!(held.bytes(), 96 + 3 * 4);
    }

    #[test]
    fn a_row_of_zeros_stays_zero() {
        let mut found = vec![1.0; 4];
        Int8::encode(&[0.0; 4], 4).dequantize_into(0, &mut found).unwrap();
        assert_eq!(found, [0.0; 4]);
    }
}
