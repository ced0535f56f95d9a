//! AVX-512 with VNNI: 16 lanes.

use std::arch::x86_64::*;

use half::{bf16, f16};

use super::{Avx2, Lanes, primitives};

pub(crate) struct Avx512;

impl Lanes for Avx512 {
    const LANES: usize = 16;
    type Floats = __m512;
    type Words = __m512i;

    primitives! {
        fn splat(value: f32) -> __m512 { _mm512_set1_ps(value) }
        fn load(from: *const f32) -> __m512 { _mm512_loadu_ps(from) }
        fn load_f16(from: *const u8) -> __m512 { _mm512_cvtph_ps(_mm256_loadu_si256(from.cast())) }
        fn store(to: *mut f32, values: __m512) { _mm512_storeu_ps(to, values) }
        fn mul(a: __m512, b: __m512) -> __m512 { _mm512_mul_ps(a, b) }
        fn mul_add(a: __m512, b: __m512, c: __m512) -> __m512 { _mm512_fmadd_ps(a, b, c) }

        fn store_transposed(to: *mut f32, stride: usize, square: [[f32; 8]; 8]) {
            Avx2::store_transposed(to, stride, square);
        }

        fn load_rows(rows: [*const f32; 2], at: usize) -> __m512 {
            let first = _mm512_castps256_ps512(_mm256_loadu_ps(rows[0].add(at)));
            _mm512_insertf32x8::<1>(first, _mm256_loadu_ps(rows[1].add(at)))
        }
        fn load_rows_bf16(rows: [*const bf16; 2], at: usize) -> __m512 {
            let both = _mm256_loadu2_m128i(rows[1].add(at).cast(), rows[0].add(at).cast());
            _mm512_castsi512_ps(_mm512_slli_epi32::<16>(_mm512_cvtepu16_epi32(both)))
        }
        fn load_rows_f16(rows: [*const f16; 2], at: usize) -> __m512 {
            _mm512_cvtph_ps(_mm256_loadu2_m128i(rows[1].add(at).cast(), rows[0].add(at).cast()))
        }
        fn load_repeated(from: *const f32) -> __m512 {
            _mm512_broadcast_f32x8(_mm256_loadu_ps(from))
        }
        fn totals(sums: [__m512; 4]) -> [[f32; 2]; 4] {
            let [a, b, c, d] = sums;
            let ab = _mm512_add_ps(_mm512_shuffle_f32x4::<0x88>(a, b), _mm512_shuffle_f32x4::<0xdd>(a, b));
            let cd = _mm512_add_ps(_mm512_shuffle_f32x4::<0x88>(c, d), _mm512_shuffle_f32x4::<0xdd>(c, d));
            let pairs = _mm512_add_ps(_mm512_shuffle_ps::<0x44>(ab, cd), _mm512_shuffle_ps::<0xee>(ab, cd));
            let mut all = [0.0; 16];
            Self::store(all.as_mut_ptr(), _mm512_add_ps(pairs, _mm512_movehdup_ps(pairs)));
            [[all[0], all[4]], [all[8], all[12]], [all[2], all[6]], [all[10], all[14]]]
        }

        fn splat_word(word: u32) -> __m512i { _mm512_set1_epi32(word as i32) }
        fn load_words(from: *const u8) -> __m512i { _mm512_loadu_si512(from.cast()) }
        fn load_bytes(from: *const u8) -> __m512i {
            _mm512_cvtepi8_epi32(_mm_loadu_si128(from.cast()))
        }
        fn and(a: __m512i, b: __m512i) -> __m512i { _mm512_and_si512(a, b) }
        fn or(a: __m512i, b: __m512i) -> __m512i { _mm512_or_si512(a, b) }
        fn shift_left(words: __m512i, bits: u32) -> __m512i {
            _mm512_sll_epi32(words, _mm_cvtsi32_si128(bits as i32))
        }
        fn shift_right(words: __m512i, bits: u32) -> __m512i {
            _mm512_srl_epi32(words, _mm_cvtsi32_si128(bits as i32))
        }
        fn to_floats(words: __m512i) -> __m512 { _mm512_cvtepi32_ps(words) }

        fn start_sum(halves: u32) -> __m512i {
            _mm512_madd_epi16(Self::splat_word(halves), _mm512_set1_epi16(1))
        }
        fn dot(sum: __m512i, codes: __m512i, inputs: __m512i) -> __m512i {
            _mm512_dpbusd_epi32(sum, codes, inputs)
        }
        fn end_sum(sum: __m512i) -> __m512i { sum }
    }
}
