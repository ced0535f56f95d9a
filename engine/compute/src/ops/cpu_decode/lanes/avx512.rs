//! AVX-512: 16 lanes.

use std::arch::x86_64::*;

use half::{bf16, f16};

use super::{Avx2, Lanes, primitives};

/// Without `VNNI`, as on Skylake, products of bytes are added in 16 bits as with AVX2.
pub(crate) struct Avx512With<const VNNI: bool>;

pub(crate) type Avx512 = Avx512With<true>;

impl<const VNNI: bool> Lanes for Avx512With<VNNI> {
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
            if VNNI { add_halves(Self::splat_word(halves)) } else { Self::splat_word(halves) }
        }
        fn dot(sum: __m512i, codes: __m512i, inputs: __m512i) -> __m512i {
            if VNNI {
                _mm512_dpbusd_epi32(sum, codes, inputs)
            } else {
                _mm512_add_epi16(sum, _mm512_maddubs_epi16(codes, inputs))
            }
        }
        fn end_sum(sum: __m512i) -> __m512i { if VNNI { sum } else { add_halves(sum) } }

        fn start_byte_sum(minus_8: u32) -> __m512i {
            if VNNI { Self::shift_left(Self::start_sum(minus_8), 4) } else { _mm512_setzero_si512() }
        }
        fn dot_bytes(sum: __m512i, codes: __m512i, inputs: __m512i) -> __m512i {
            if VNNI {
                Self::dot(sum, codes, inputs)
            } else {
                // With the signs moved to the inputs, two products fit in 16 bits.
                let codes = _mm512_xor_si512(codes, _mm512_set1_epi8(i8::MIN));
                let negative = _mm512_movepi8_mask(codes);
                let inputs = _mm512_mask_sub_epi8(inputs, negative, _mm512_setzero_si512(), inputs);
                let products = _mm512_maddubs_epi16(_mm512_abs_epi8(codes), inputs);
                _mm512_add_epi32(sum, add_halves(products))
            }
        }
    }
}

/// Adds the two signed 16-bit numbers of each lane.
#[inline(always)]
unsafe fn add_halves(words: __m512i) -> __m512i {
    // SAFETY: the caller keeps the rules of `Lanes`.
    unsafe { _mm512_madd_epi16(words, _mm512_set1_epi16(1)) }
}
