//! Vectorised dequantisation of ggml's block formats on the CPU.
//!
//! `kernels/quantized.cu` reads the same layouts on a GPU. candle's scalar code is the reference in
//! tests; the results are equal bit for bit.

use candle_core::quantized::GgmlDType;

use crate::tensor::simd::simd_dispatch;
use crate::{EngineError, Result};

/// Converts whole blocks of the format `kind` to f32. F32, F16 and BF16 have blocks of one
/// little-endian element.
///
/// # Errors
/// If `bytes` are not the blocks of `out.len()` elements, and for Q8_1, which files do not contain.
pub fn dequantize_blocks(kind: GgmlDType, bytes: &[u8], out: &mut [f32]) -> Result<()> {
    let (found, count, block) = (bytes.len(), out.len(), kind.block_size());
    if !count.is_multiple_of(block) || found != count / block * kind.type_size() {
        return Err(EngineError::internal(format!(
            "{found} bytes for {count} elements of {kind:?}"
        )));
    }
    dequantize(kind, bytes, out)
}

simd_dispatch! {
    fn dequantize(kind: GgmlDType, bytes: &[u8], out: &mut [f32]) -> Result<()> {
        // A macro, because a function that is passed as a value may not be inlined.
        macro_rules! each_block {
            ($convert:expr) => {
                for (block, out) in bytes.as_chunks().0.iter().zip(out.as_chunks_mut().0) {
                    $convert(block, out);
                }
            };
        }
        match kind {
            GgmlDType::F32 => each_block!(float32),
            GgmlDType::F16 => each_block!(float16),
            GgmlDType::BF16 => each_block!(bfloat16),
            GgmlDType::Q4_0 => each_block!(q4_0),
            GgmlDType::Q4_1 => each_block!(q4_1),
            GgmlDType::Q5_0 => each_block!(q5_0),
            GgmlDType::Q5_1 => each_block!(q5_1),
            GgmlDType::Q8_0 => each_block!(q8_0),
            GgmlDType::Q2K => each_block!(q2_k),
            GgmlDType::Q3K => each_block!(q3_k),
            GgmlDType::Q4K => each_block!(q4_k),
            GgmlDType::Q5K => each_block!(q5_k),
            GgmlDType::Q6K => each_block!(q6_k),
            GgmlDType::Q8K => each_block!(q8_k),
            GgmlDType::Q8_1 => return Err(EngineError::internal("weights in Q8_1")),
        }
        Ok(())
    }
}

/// Reads an IEEE half. Unlike `half::f16::to_f32`, it can be vectorised.
#[inline(always)]
pub(crate) fn f16_at(bytes: &[u8], at: usize) -> f32 {
    let bits = u32::from(u16::from_le_bytes([bytes[at], bytes[at + 1]]));
    let magnitude = match bits & 0x7fff {
        subnormal @ ..0x400 => (subnormal as f32 / (1 << 24) as f32).to_bits(),
        // The exponent bias of f32 is larger by 112.
        normal @ ..0x7c00 => (normal << 13) + (112 << 23),
        non_finite => non_finite << 13 | 0x7f80_0000,
    };
    f32::from_bits(magnitude | (bits & 0x8000) << 16)
}

#[inline(always)]
pub(super) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
}

#[inline(always)]
fn float32(bytes: &[u8; 4], [out]: &mut [f32; 1]) {
    *out = f32::from_le_bytes(*bytes);
}

#[inline(always)]
fn float16(bytes: &[u8; 2], [out]: &mut [f32; 1]) {
    *out = f16_at(bytes, 0);
}

#[inline(always)]
fn bfloat16(bytes: &[u8; 2], [out]: &mut [f32; 1]) {
    *out = f32::from_bits(u32::from(u16::from_le_bytes(*bytes)) << 16);
}

/// Writes `value(code)` for 32 codes. Byte `i` of `nibbles` has the low four bits of codes `i` and
/// `i + 16`; bit `i` of `fifth_bits` belongs to code `i`.
#[inline(always)]
fn decode_32(nibbles: &[u8], fifth_bits: u32, out: &mut [f32; 32], value: impl Fn(f32) -> f32) {
    for i in 0..16 {
        let byte = u32::from(nibbles[i]);
        out[i] = value((byte & 15 | (fifth_bits >> i & 1) << 4) as f32);
        out[i + 16] = value((byte >> 4 | (fifth_bits >> (i + 16) & 1) << 4) as f32);
    }
}

/// Layout: scale, nibbles.
#[inline(always)]
fn q4_0(block: &[u8; 18], out: &mut [f32; 32]) {
    let scale = f16_at(block, 0);
    decode_32(&block[2..], 0, out, |code| (code - 8.0) * scale);
}

/// Layout: scale, minimum, nibbles.
#[inline(always)]
fn q4_1(block: &[u8; 20], out: &mut [f32; 32]) {
    let (scale, minimum) = (f16_at(block, 0), f16_at(block, 2));
    decode_32(&block[4..], 0, out, |code| code * scale + minimum);
}

/// Layout: scale, fifth bits, nibbles.
#[inline(always)]
fn q5_0(block: &[u8; 22], out: &mut [f32; 32]) {
    let scale = f16_at(block, 0);
    decode_32(&block[6..], u32_at(block, 2), out, |code| (code - 16.0) * scale);
}

/// Layout: scale, minimum, fifth bits, nibbles.
#[inline(always)]
fn q5_1(block: &[u8; 24], out: &mut [f32; 32]) {
    let (scale, minimum) = (f16_at(block, 0), f16_at(block, 2));
    decode_32(&block[8..], u32_at(block, 4), out, |code| code * scale + minimum);
}

#[inline(always)]
fn scale_signed(codes: &[u8], scale: f32, out: &mut [f32]) {
    for (out, code) in out.iter_mut().zip(codes) {
        *out = f32::from(*code as i8) * scale;
    }
}

/// Layout: scale, signed bytes.
#[inline(always)]
fn q8_0(block: &[u8; 34], out: &mut [f32; 32]) {
    scale_signed(&block[2..], f16_at(block, 0), out);
}

/// Layout: scale in f32, signed bytes, sums of groups.
#[inline(always)]
fn q8_k(block: &[u8; 292], out: &mut [f32; 256]) {
    scale_signed(&block[4..], f32::from_bits(u32_at(block, 0)), out);
}

/// Returns the bytes and the shift of a group of 16 in a plane of 2-bit fields. Each half of a block
/// has 32 bytes, whose lowest two bits belong to its first 32 elements.
#[inline(always)]
pub(super) fn two_bit_group(plane: &[u8], group: usize) -> (&[u8], usize) {
    (&plane[group / 8 * 32 + group % 2 * 16..][..16], group / 2 % 4 * 2)
}

/// Layout: 4-bit scale and minimum of 16 groups, 2-bit codes, factors of scales and of minima.
#[inline(always)]
fn q2_k(block: &[u8; 84], out: &mut [f32; 256]) {
    let factors = [f16_at(block, 80), f16_at(block, 82)];
    for (group, out) in out.as_chunks_mut::<16>().0.iter_mut().enumerate() {
        let scale = factors[0] * f32::from(block[group] & 15);
        let minimum = factors[1] * f32::from(block[group] >> 4);
        let (codes, shift) = two_bit_group(&block[16..], group);
        for (out, code) in out.iter_mut().zip(codes) {
            *out = scale * f32::from(code >> shift & 3) - minimum;
        }
    }
}

/// Returns the scale of a group of 16 from the 12 bytes of a Q3_K block.
#[inline(always)]
pub(super) fn q3_k_scale(scales: &[u8], group: usize) -> i8 {
    let low = scales[group % 8] >> (group / 8 * 4) & 15;
    let high = scales[8 + group % 4] >> (group / 4 * 2) & 3;
    (low | high << 4) as i8 - 32
}

/// Layout: third bits, low two bits, 6-bit scales of 16 groups, factor of scales.
#[inline(always)]
fn q3_k(block: &[u8; 110], out: &mut [f32; 256]) {
    let (scales, factor) = (&block[96..], f16_at(block, 108));
    for (group, out) in out.as_chunks_mut::<16>().0.iter_mut().enumerate() {
        let scale = factor * f32::from(q3_k_scale(scales, group));
        let (low, shift) = two_bit_group(&block[32..], group);
        let high = &block[group % 2 * 16..][..16];
        for i in 0..16 {
            let code = low[i] >> shift & 3 | (high[i] >> (group / 2) & 1) << 2;
            out[i] = scale * (f32::from(code) - 4.0);
        }
    }
}

/// Returns the scale and the minimum of a group of 32 from the 12 bytes of a Q4_K or Q5_K block.
#[inline(always)]
pub(super) fn q4_k_scales(packed: &[u8], group: usize) -> [u8; 2] {
    if group < 4 {
        return [packed[group] & 63, packed[group + 4] & 63];
    }
    let low = packed[group + 4];
    [low & 15 | packed[group - 4] >> 6 << 4, low >> 4 | packed[group] >> 6 << 4]
}

/// Decodes a Q4_K or Q5_K block. Its header has the factors of scales and of minima, then the 6-bit
/// scales and minima of eight groups.
#[inline(always)]
fn decode_256(header: &[u8], fifth_bits: &[u8], nibbles: &[u8], out: &mut [f32; 256]) {
    let (factors, packed) = ([f16_at(header, 0), f16_at(header, 2)], &header[4..]);
    for (group, out) in out.as_chunks_mut::<32>().0.iter_mut().enumerate() {
        let [scale, minimum] = q4_k_scales(packed, group);
        let (scale, minimum) = (factors[0] * f32::from(scale), factors[1] * f32::from(minimum));
        let low = &nibbles[group / 2 * 32..][..32];
        for i in 0..32 {
            let code = low[i] >> (group % 2 * 4) & 15 | (fifth_bits[i] >> group & 1) << 4;
            out[i] = scale * f32::from(code) - minimum;
        }
    }
}

/// Layout: header, nibbles.
#[inline(always)]
fn q4_k(block: &[u8; 144], out: &mut [f32; 256]) {
    decode_256(&block[..16], &[0; 32], &block[16..], out);
}

/// Layout: header, fifth bits, nibbles.
#[inline(always)]
fn q5_k(block: &[u8; 176], out: &mut [f32; 256]) {
    decode_256(&block[..16], &block[16..48], &block[48..], out);
}

/// Layout: nibbles, high two bits, signed scales of 16 groups, factor of scales.
#[inline(always)]
fn q6_k(block: &[u8; 210], out: &mut [f32; 256]) {
    let factor = f16_at(block, 208);
    for (group, out) in out.as_chunks_mut::<16>().0.iter_mut().enumerate() {
        let scale = factor * f32::from(block[192 + group] as i8);
        let low = &block[group / 8 * 64 + group % 4 * 16..][..16];
        let (high, shift) = two_bit_group(&block[128..], group);
        for i in 0..16 {
            let code = low[i] >> (group / 4 % 2 * 4) & 15 | (high[i] >> shift & 3) << 4;
            out[i] = scale * (f32::from(code) - 32.0);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::borrow::Cow;

    use GgmlDType::{BF16, F16, F32, Q2K, Q3K, Q4_0, Q4_1, Q4K, Q5_0, Q5_1, Q5K, Q6K, Q8_0, Q8K};
    use rand_chacha::ChaCha12Rng;
    use rand_chacha::rand_core::{Rng, SeedableRng};

    use super::*;

    fn assert_matches_candle(kind: GgmlDType, bytes: &[u8]) {
        let count = bytes.len() / kind.type_size() * kind.block_size();
        let expected = kind.from_data(Cow::Borrowed(bytes)).dequantize(count).unwrap();
        let mut found = vec![0.0; count];
        dequantize_blocks(kind, bytes, &mut found).unwrap();
        for (i, (a, b)) in found.iter().zip(expected.as_slice::<f32>().unwrap()).enumerate() {
            let equal = a.to_bits() == b.to_bits() || a.is_nan() && b.is_nan();
            assert!(equal, "{kind:?}, element {i}: {a}, expected {b}");
        }
    }

    #[test]
    fn random_blocks_match_candle_bit_for_bit() {
        for kind in [F32, Q4_0, Q4_1, Q5_0, Q5_1, Q8_0, Q2K, Q3K, Q4K, Q5K, Q6K, Q8K] {
            let mut bytes = vec![0; 101 * kind.type_size()];
            ChaCha12Rng::seed_from_u64(1).fill_bytes(&mut bytes);
            assert_matches_candle(kind, &bytes);
        }
    }

    #[test]
    fn all_16_bit_floats_match_candle() {
        let bytes: Vec<u8> = (0..=u16::MAX).flat_map(u16::to_le_bytes).collect();
        assert_matches_candle(F16, &bytes);
        assert_matches_candle(BF16, &bytes);
    }

    #[test]
    fn incomplete_blocks_are_refused() {
        assert!(dequantize_blocks(Q4_0, &[0; 17], &mut [0.0; 32]).is_err());
        assert!(dequantize_blocks(Q4_0, &[0; 18], &mut [0.0; 33]).is_err());
    }
}
