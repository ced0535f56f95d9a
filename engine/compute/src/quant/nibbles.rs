//! Vectorised dequantisation of 4-bit codes.

use half::bf16;

use crate::tensor::element::Element;
use crate::tensor::simd::simd_dispatch;

/// Does the same as [`scalar`], with results in bf16.
pub(super) fn to_bf16(codebook: &[f32; 16], scale: f32, codes: &[u8], out: &mut [bf16]) {
    #[cfg(target_arch = "x86_64")]
    if crate::isa::has_features!("avx512f") && scale.is_finite() {
        let whole = (out.len() / 32).min(codes.len() / 16);
        #[expect(unsafe_code, reason = "only a machine that has the instructions runs them")]
        // SAFETY: the CPU has AVX-512, as checked above.
        unsafe {
            vectorized(codebook, scale, &codes[..16 * whole], &mut out[..32 * whole]);
        }
        return scalar(codebook, scale, &codes[16 * whole..], &mut out[32 * whole..]);
    }
    scalar(codebook, scale, codes, out);
}

/// Does the same as [`scalar`] for whole blocks of `size` elements, each with the next of `scales`.
/// Returns the number of elements that it wrote: none if the CPU or the size does not allow it.
pub(super) fn whole_blocks(
    codebook: &[f32; 16],
    (size, scales): (usize, impl Iterator<Item = f32>),
    codes: &[u8],
    out: &mut [f32],
) -> usize {
    #[cfg(target_arch = "x86_64")]
    if crate::isa::has_features!("avx2") && size.is_multiple_of(32) {
        #[expect(unsafe_code, reason = "only a machine that has the instructions runs them")]
        // SAFETY: the CPU has AVX2, as checked above.
        unsafe {
            shuffled(codebook, (size, scales), codes, out);
        }
        return out.len() - out.len() % size;
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = (codebook, size, scales, codes, out);
    0
}

/// Dequantises 16 bytes at a time. Each of the four bytes of a value is looked up by a shuffle.
#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx2")]
#[expect(unsafe_code, reason = "loads and stores have no safe form")]
fn shuffled(
    codebook: &[f32; 16],
    (size, scales): (usize, impl Iterator<Item = f32>),
    codes: &[u8],
    out: &mut [f32],
) {
    use std::arch::x86_64::*;

    // SAFETY: `bytes` are as long as the load.
    let twice = |bytes: &[u8; 16]| unsafe {
        _mm256_broadcastsi128_si256(_mm_loadu_si128(bytes.as_ptr().cast()))
    };
    let table = |byte: usize| twice(&codebook.map(|value| value.to_le_bytes()[byte]));
    let tables = [table(0), table(1), table(2), table(3)];
    // Gives each byte a 16-bit lane, in the order that the interleaving below turns into the natural.
    let spread = _mm256_setr_epi16(0, 1, 4, 5, 8, 9, 12, 13, 2, 3, 6, 7, 10, 11, 14, 15);
    let spread = _mm256_or_si256(spread, _mm256_set1_epi16(i16::MIN));
    let blocks = out.chunks_exact_mut(size).zip(codes.chunks_exact(size / 2));
    for ((out, codes), scale) in blocks.zip(scales) {
        let scale = _mm256_set1_ps(scale);
        for (out, codes) in out.as_chunks_mut::<32>().0.iter_mut().zip(codes.as_chunks().0) {
            let pairs = _mm256_shuffle_epi8(twice(codes), spread);
            let codes =
                _mm256_or_si256(_mm256_srli_epi16::<4>(pairs), _mm256_slli_epi16::<8>(pairs));
            let codes = _mm256_and_si256(codes, _mm256_set1_epi8(15));
            let byte = |index: usize| _mm256_shuffle_epi8(tables[index], codes);
            let (a, b, c, d) = (byte(0), byte(1), byte(2), byte(3));
            let low = [_mm256_unpacklo_epi8(a, b), _mm256_unpackhi_epi8(a, b)];
            let high = [_mm256_unpacklo_epi8(c, d), _mm256_unpackhi_epi8(c, d)];
            let values = [
                _mm256_unpacklo_epi16(low[0], high[0]),
                _mm256_unpackhi_epi16(low[0], high[0]),
                _mm256_unpacklo_epi16(low[1], high[1]),
                _mm256_unpackhi_epi16(low[1], high[1]),
            ];
            for (out, values) in out.as_chunks_mut::<8>().0.iter_mut().zip(values) {
                let values = _mm256_mul_ps(_mm256_castsi256_ps(values), scale);
                // SAFETY: `out` has 8 elements.
                unsafe { _mm256_storeu_ps(out.as_mut_ptr(), values) };
            }
        }
    }
}

simd_dispatch! {
    /// Computes the values of `codes` in `codebook`, times `scale`. A byte has two codes, the first in
    /// the upper half.
    pub(super) fn scalar[N: Element](codebook: &[f32; 16], scale: f32, codes: &[u8], out: &mut [N]) {
        let number = |code: u8| N::downcast(codebook[usize::from(code)] * scale);
        let (pairs, odd) = out.as_chunks_mut::<2>();
        for (pair, byte) in pairs.iter_mut().zip(codes) {
            *pair = [number(byte >> 4), number(byte & 15)];
        }
        if let [last] = odd {
            *last = number(codes[pairs.len()] >> 4);
        }
    }
}

/// Dequantises 16 bytes at a time. The codebook is one register, indexed by both halves of each
/// byte. The two results of a byte are the two halves of a 32-bit word. `scale` must be finite, so
/// that no result is NaN.
#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx512f")]
#[expect(unsafe_code, reason = "loads and stores have no safe form")]
fn vectorized(codebook: &[f32; 16], scale: f32, codes: &[u8], out: &mut [bf16]) {
    use std::arch::x86_64::{
        __m512i, _mm_loadu_si128, _mm512_add_epi32, _mm512_and_si512, _mm512_castps_si512,
        _mm512_cvtepu8_epi32, _mm512_loadu_ps, _mm512_mul_ps, _mm512_or_si512,
        _mm512_permutexvar_ps, _mm512_set1_epi32, _mm512_set1_ps, _mm512_slli_epi32,
        _mm512_srli_epi32, _mm512_storeu_si512,
    };

    // SAFETY: the codebook has 16 elements.
    let codebook = unsafe { _mm512_loadu_ps(codebook.as_ptr()) };
    let scale = _mm512_set1_ps(scale);
    // Returns the bits of the nearest bf16 in the upper half of each word.
    #[target_feature(enable = "avx512f")]
    fn rounded(bits: __m512i) -> __m512i {
        let odd = _mm512_and_si512(_mm512_srli_epi32::<16>(bits), _mm512_set1_epi32(1));
        _mm512_add_epi32(_mm512_add_epi32(bits, _mm512_set1_epi32(0x7fff)), odd)
    }
    for (codes, out) in codes.as_chunks::<16>().0.iter().zip(out.as_chunks_mut::<32>().0) {
        // SAFETY: `codes` has 16 bytes.
        let bytes = unsafe { _mm_loadu_si128(codes.as_ptr().cast()) };
        let bytes = _mm512_cvtepu8_epi32(bytes);
        let first =
            _mm512_mul_ps(_mm512_permutexvar_ps(_mm512_srli_epi32::<4>(bytes), codebook), scale);
        // The instruction uses only the lower four bits of an index.
        let second = _mm512_mul_ps(_mm512_permutexvar_ps(bytes, codebook), scale);
        let first = _mm512_srli_epi32::<16>(rounded(_mm512_castps_si512(first)));
        let second = rounded(_mm512_castps_si512(second));
        let second = _mm512_slli_epi32::<16>(_mm512_srli_epi32::<16>(second));
        // SAFETY: `out` has 32 elements of two bytes.
        unsafe { _mm512_storeu_si512(out.as_mut_ptr().cast(), _mm512_or_si512(first, second)) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::quant::{fp4, nf4};

    #[test]
    fn elements_equal_codebook_values_times_scale() {
        let codes: Vec<u8> = (0..=255).chain((0..77).map(|i| i * 3)).collect();
        for codebook in [nf4().values(), fp4().values()] {
            for scale in [0.0, 1.0, -0.371, 3.3e38, f32::INFINITY, f32::NAN, 1e-40] {
                for count in [2 * codes.len(), 2 * codes.len() - 1, 33, 1, 0] {
                    let code = |i: usize| usize::from(codes[i / 2] >> (4 - i % 2 * 4) & 15);
                    let mut exact = vec![0.0; count];
                    scalar(codebook, scale, &codes, &mut exact);
                    let mut rounded = vec![bf16::ONE; count];
                    to_bf16(codebook, scale, &codes, &mut rounded);
                    for i in 0..count {
                        let expected = codebook[code(i)] * scale;
                        assert!(exact[i].to_bits() == expected.to_bits() || expected.is_nan());
                        let nearest = bf16::downcast(expected);
                        assert!(rounded[i].to_bits() == nearest.to_bits() || expected.is_nan());
                        assert_eq!(
                            (exact[i].is_nan(), rounded[i].is_nan()),
                            (expected.is_nan(), expected.is_nan())
                        );
                    }
                }
            }
        }
    }
}
