//! Plain Rust for any CPU. It has the 16 lanes and the 32-bit sums of AVX-512, so that every machine
//! tests those paths of the kernels.

use std::array::from_fn;

use half::{bf16, f16};

use super::{Lanes, PARTIAL_SUMS, primitives};
use crate::quant::f16_at;
use crate::tensor::Element;

pub(crate) struct Portable;

type Floats = [f32; 16];
type Words = [u32; 16];

#[inline(always)]
fn total(s: &[f32]) -> f32 {
    ((s[0] + s[4]) + (s[2] + s[6])) + ((s[1] + s[5]) + (s[3] + s[7]))
}

#[inline(always)]
fn dot(codes: u32, inputs: u32) -> i32 {
    let product = |byte: u32| (codes >> byte & 255) as i32 * i32::from((inputs >> byte) as i8);
    product(0) + product(8) + product(16) + product(24)
}

impl Lanes for Portable {
    const LANES: usize = 16;
    type Floats = Floats;
    type Words = Words;

    /// An x86 CPU that runs this has no FMA, and the library's substitute is very slow. The product
    /// is exact in f64; rounding the sum twice changes about one result in 2²⁹.
    #[cfg(target_arch = "x86_64")]
    #[inline(always)]
    fn mul_add_one(a: f32, b: f32, c: f32) -> f32 {
        (f64::from(a) * f64::from(b) + f64::from(c)) as f32
    }

    primitives! {
        fn splat(value: f32) -> Floats { [value; 16] }
        fn load(from: *const f32) -> Floats { from.cast::<Floats>().read_unaligned() }
        fn load_f16(from: *const u8) -> Floats {
            let bytes = from.cast::<[u8; 32]>().read();
            from_fn(|i| f16_at(&bytes, 2 * i))
        }
        fn store(to: *mut f32, values: Floats) { to.cast::<Floats>().write_unaligned(values) }
        fn mul(a: Floats, b: Floats) -> Floats { from_fn(|i| a[i] * b[i]) }
        fn mul_add(a: Floats, b: Floats, c: Floats) -> Floats {
            from_fn(|i| Self::mul_add_one(a[i], b[i], c[i]))
        }

        fn load_rows(rows: [*const f32; 2], at: usize) -> Floats {
            from_fn(|i| rows[i / PARTIAL_SUMS].add(at + i % PARTIAL_SUMS).read())
        }
        fn load_rows_bf16(rows: [*const bf16; 2], at: usize) -> Floats {
            from_fn(|i| rows[i / PARTIAL_SUMS].add(at + i % PARTIAL_SUMS).read().upcast())
        }
        fn load_rows_f16(rows: [*const f16; 2], at: usize) -> Floats {
            from_fn(|i| rows[i / PARTIAL_SUMS].add(at + i % PARTIAL_SUMS).read().to_f32_const())
        }
        fn load_repeated(from: *const f32) -> Floats { Self::load_rows([from; 2], 0) }
        fn totals(sums: [Floats; 4]) -> [[f32; 2]; 4] {
            sums.map(|sums| [total(&sums), total(&sums[PARTIAL_SUMS..])])
        }

        fn splat_word(word: u32) -> Words { [word; 16] }
        fn load_words(from: *const u8) -> Words {
            from.cast::<Words>().read_unaligned().map(u32::from_le)
        }
        fn load_bytes(from: *const u8) -> Words { from_fn(|i| from.add(i).read() as i8 as u32) }
        fn and(a: Words, b: Words) -> Words { from_fn(|i| a[i] & b[i]) }
        fn or(a: Words, b: Words) -> Words { from_fn(|i| a[i] | b[i]) }
        fn shift_left(words: Words, bits: u32) -> Words { from_fn(|i| words[i] << bits) }
        fn shift_right(words: Words, bits: u32) -> Words { from_fn(|i| words[i] >> bits) }
        fn to_floats(words: Words) -> Floats { from_fn(|i| words[i] as i32 as f32) }

        fn start_sum(halves: u32) -> Words {
            [(i32::from(halves as i16) + (halves as i32 >> 16)) as u32; 16]
        }
        fn dot(sum: Words, codes: Words, inputs: Words) -> Words {
            from_fn(|i| sum[i].wrapping_add_signed(dot(codes[i], inputs[i])))
        }
        fn end_sum(sum: Words) -> Words { sum }
    }
}
