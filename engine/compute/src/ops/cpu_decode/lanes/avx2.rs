//! AVX2 with FMA and F16C: 8 lanes.

use std::arch::x86_64::*;

use half::{bf16, f16};

use super::{Lanes, primitives};

pub(crate) struct Avx2;

impl Lanes for Avx2 {
    const LANES: usize = 8;
    type Floats = __m256;
    type Words = __m256i;

    primitives! {
        fn splat(value: f32) -> __m256 { _mm256_set1_ps(value) }
        fn load(from: *const f32) -> __m256 { _mm256_loadu_ps(from) }
        fn load_f16(from: *const u8) -> __m256 { _mm256_cvtph_ps(_mm_loadu_si128(from.cast())) }
        fn store(to: *mut f32, values: __m256) { _mm256_storeu_ps(to, values) }
        fn mul(a: __m256, b: __m256) -> __m256 { _mm256_mul_ps(a, b) }
        fn mul_add(a: __m256, b: __m256, c: __m256) -> __m256 { _mm256_fmadd_ps(a, b, c) }

        fn store_transposed(to: *mut f32, stride: usize, square: [[f32; 8]; 8]) {
            // A register gets four columns of the rows i and i + 4, so that no shuffle crosses its halves.
            for half in [0, 4] {
                let mut r = [_mm256_setzero_ps(); 4];
                for (i, r) in r.iter_mut().enumerate() {
                    *r = _mm256_loadu2_m128(square[i + 4].as_ptr().add(half), square[i].as_ptr().add(half));
                }
                let low = [_mm256_unpacklo_ps(r[0], r[1]), _mm256_unpacklo_ps(r[2], r[3])];
                let high = [_mm256_unpackhi_ps(r[0], r[1]), _mm256_unpackhi_ps(r[2], r[3])];
                for (column, [a, b]) in [(half, low), (half + 2, high)] {
                    _mm256_storeu_ps(to.add(column * stride), _mm256_shuffle_ps::<0x44>(a, b));
                    _mm256_storeu_ps(to.add((column + 1) * stride), _mm256_shuffle_ps::<0xee>(a, b));
                }
            }
        }

        fn load_rows(rows: [*const f32; 2], at: usize) -> __m256 { Self::load(rows[0].add(at)) }
        fn load_rows_bf16(rows: [*const bf16; 2], at: usize) -> __m256 {
            // One shuffle moves each element to the upper half of its lane and clears the lower.
            let order = _mm256_setr_epi16(
                -1, 0x100, -1, 0x302, -1, 0x504, -1, 0x706,
                -1, 0x908, -1, 0xb0a, -1, 0xd0c, -1, 0xf0e,
            );
            let twice = _mm256_broadcastsi128_si256(_mm_loadu_si128(rows[0].add(at).cast()));
            _mm256_castsi256_ps(_mm256_shuffle_epi8(twice, order))
        }
        fn load_rows_f16(rows: [*const f16; 2], at: usize) -> __m256 {
            Self::load_f16(rows[0].add(at).cast())
        }
        fn load_repeated(from: *const f32) -> __m256 { Self::load(from) }
        fn totals(sums: [__m256; 4]) -> [[f32; 2]; 4] {
            let [a, b, c, d] = sums;
            let ab = _mm256_add_ps(_mm256_permute2f128_ps::<0x20>(a, b), _mm256_permute2f128_ps::<0x31>(a, b));
            let cd = _mm256_add_ps(_mm256_permute2f128_ps::<0x20>(c, d), _mm256_permute2f128_ps::<0x31>(c, d));
            let pairs = _mm256_add_ps(_mm256_shuffle_ps::<0x44>(ab, cd), _mm256_shuffle_ps::<0xee>(ab, cd));
            let mut all = [0.0; 8];
            Self::store(all.as_mut_ptr(), _mm256_add_ps(pairs, _mm256_movehdup_ps(pairs)));
            [[all[0], 0.0], [all[4], 0.0], [all[2], 0.0], [all[6], 0.0]]
        }

        fn splat_word(word: u32) -> __m256i { _mm256_set1_epi32(word as i32) }
        fn load_words(from: *const u8) -> __m256i { _mm256_loadu_si256(from.cast()) }
        fn load_bytes(from: *const u8) -> __m256i {
            _mm256_cvtepi8_epi32(_mm_loadl_epi64(from.cast()))
        }
        fn and(a: __m256i, b: __m256i) -> __m256i { _mm256_and_si256(a, b) }
        fn or(a: __m256i, b: __m256i) -> __m256i { _mm256_or_si256(a, b) }
        fn shift_left(words: __m256i, bits: u32) -> __m256i {
            _mm256_sll_epi32(words, _mm_cvtsi32_si128(bits as i32))
        }
        fn shift_right(words: __m256i, bits: u32) -> __m256i {
            _mm256_srl_epi32(words, _mm_cvtsi32_si128(bits as i32))
        }
        fn to_floats(words: __m256i) -> __m256 { _mm256_cvtepi32_ps(words) }

        fn start_sum(halves: u32) -> __m256i { Self::splat_word(halves) }
        fn dot(sum: __m256i, codes: __m256i, inputs: __m256i) -> __m256i {
            _mm256_add_epi16(sum, _mm256_maddubs_epi16(codes, inputs))
        }
        fn end_sum(sum: __m256i) -> __m256i { _mm256_madd_epi16(sum, _mm256_set1_epi16(1)) }

        fn start_byte_sum(_minus_8: u32) -> __m256i { _mm256_setzero_si256() }
        fn dot_bytes(sum: __m256i, codes: __m256i, inputs: __m256i) -> __m256i {
            // With the signs moved to the inputs, two products fit in 16 bits.
            let codes = _mm256_xor_si256(codes, _mm256_set1_epi8(i8::MIN));
            let (sizes, inputs) = (_mm256_abs_epi8(codes), _mm256_sign_epi8(inputs, codes));
            _mm256_add_epi32(sum, Self::end_sum(_mm256_maddubs_epi16(sizes, inputs)))
        }
    }
}
