//! Transposes small square matrices in registers.

use half::bf16;

use crate::tensor::simd::simd_dispatch;

/// Words per side of a square; a word is a pair of bf16.
pub(crate) const SIDE: usize = 16;

/// Words in row-major order.
pub(crate) type Square = [[u32; SIDE]; SIDE];

/// Transposes the square in place.
#[inline]
pub(crate) fn transpose(square: &mut Square) {
    #[cfg(target_arch = "x86_64")]
    if crate::isa::has_features!("avx512f") {
        #[expect(unsafe_code, reason = "only a machine that has the instructions runs them")]
        // SAFETY: the CPU has AVX-512, as checked above.
        return unsafe { in_registers(square) };
    }
    reference(square);
}

/// Portable version, the reference for the other.
fn reference(square: &mut Square) {
    for i in 1..SIDE {
        let (above, below) = square.split_at_mut(i);
        for (word, above) in below[0].iter_mut().zip(above) {
            std::mem::swap(word, &mut above[i]);
        }
    }
}

/// Transposes with one register per row. Two unpack passes transpose blocks of 4 × 4 words within
/// the 128-bit lanes of four registers. Two shuffle passes move the lanes to their places.
#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx512f")]
#[expect(unsafe_code, reason = "loads and stores have no safe form")]
fn in_registers(square: &mut Square) {
    use std::arch::x86_64::{
        _mm512_loadu_si512, _mm512_setzero_si512, _mm512_shuffle_i32x4, _mm512_storeu_si512,
        _mm512_unpackhi_epi32, _mm512_unpackhi_epi64, _mm512_unpacklo_epi32, _mm512_unpacklo_epi64,
    };

    // Counted loops are unrolled into registers. Closures would be separate functions without the
    // target feature.
    let mut rows = [_mm512_setzero_si512(); SIDE];
    for i in 0..SIDE {
        // SAFETY: a row has the 64 bytes of a register.
        rows[i] = unsafe { _mm512_loadu_si512(square[i].as_ptr().cast()) };
    }
    let mut fours = [_mm512_setzero_si512(); SIDE];
    for i in (0..SIDE).step_by(4) {
        let low = _mm512_unpacklo_epi32(rows[i], rows[i + 1]);
        let high = _mm512_unpackhi_epi32(rows[i], rows[i + 1]);
        let next_low = _mm512_unpacklo_epi32(rows[i + 2], rows[i + 3]);
        let next_high = _mm512_unpackhi_epi32(rows[i + 2], rows[i + 3]);
        fours[i] = _mm512_unpacklo_epi64(low, next_low);
        fours[i + 1] = _mm512_unpackhi_epi64(low, next_low);
        fours[i + 2] = _mm512_unpacklo_epi64(high, next_high);
        fours[i + 3] = _mm512_unpackhi_epi64(high, next_high);
    }
    // Lanes 0 and 2, or 1 and 3, of both registers.
    const EVEN: i32 = 0x88;
    const ODD: i32 = 0xdd;
    for i in 0..4 {
        let even = _mm512_shuffle_i32x4::<EVEN>(fours[i], fours[i + 4]);
        let odd = _mm512_shuffle_i32x4::<ODD>(fours[i], fours[i + 4]);
        let next_even = _mm512_shuffle_i32x4::<EVEN>(fours[i + 8], fours[i + 12]);
        let next_odd = _mm512_shuffle_i32x4::<ODD>(fours[i + 8], fours[i + 12]);
        rows[i] = _mm512_shuffle_i32x4::<EVEN>(even, next_even);
        rows[i + 4] = _mm512_shuffle_i32x4::<EVEN>(odd, next_odd);
        rows[i + 8] = _mm512_shuffle_i32x4::<ODD>(even, next_even);
        rows[i + 12] = _mm512_shuffle_i32x4::<ODD>(odd, next_odd);
    }
    for i in 0..SIDE {
        // SAFETY: as above.
        unsafe { _mm512_storeu_si512(square[i].as_mut_ptr().cast(), rows[i]) };
    }
}

simd_dispatch! {
    /// Combines two rows: a word has the elements of both in one column.
    pub(super) fn interleave(
        words: &mut [u32; SIDE],
        upper: &[bf16; SIDE],
        lower: &[bf16; SIDE],
    ) {
        for i in 0..SIDE {
            words[i] = u32::from(upper[i].to_bits()) | u32::from(lower[i].to_bits()) << 16;
        }
    }
}

simd_dispatch! {
    /// Splits words into their elements, as many as fit in `elements`.
    pub(super) fn deinterleave(elements: &mut [bf16], words: &[u32; SIDE]) {
        let numbers_of = |word: &u32| [*word, word >> 16].map(|bits| bf16::from_bits(bits as u16));
        // The length is known here, so this compiles to two registers without a loop.
        if let Some(elements) = elements.first_chunk_mut::<{ 2 * SIDE }>() {
            for (two, word) in elements.as_chunks_mut().0.iter_mut().zip(words) {
                *two = numbers_of(word);
            }
            return;
        }
        for (two, word) in elements.chunks_mut(2).zip(words) {
            two.copy_from_slice(&numbers_of(word)[..two.len()]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_become_columns() {
        let square: Square = std::array::from_fn(|i| std::array::from_fn(|j| (i * 100 + j) as u32));
        for direction in [transpose, reference] {
            let mut transposed = square;
            direction(&mut transposed);
            for i in 0..SIDE {
                for j in 0..SIDE {
                    assert_eq!(transposed[i][j], square[j][i]);
                }
            }
        }
    }

    #[test]
    fn interleave_round_trips() {
        let rows = [0.0, 50.0].map(|from| -> [bf16; SIDE] {
            std::array::from_fn(|i| bf16::from_f32(from + i as f32))
        });
        let mut words = [0; SIDE];
        interleave(&mut words, &rows[0], &rows[1]);
        let mut elements = [bf16::ZERO; 2 * SIDE];
        deinterleave(&mut elements, &words);
        for (i, two) in elements.as_chunks::<2>().0.iter().enumerate() {
            assert_eq!(two, &[rows[0][i], rows[1][i]]);
        }
    }
}
