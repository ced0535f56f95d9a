//! The vector instructions that the kernels are written in, once for each instruction set.
//!
//! Integer sums are exact and floats are added in an order that does not depend on the number of
//! lanes, so all sets compute the same bits. Kernels must be inlined into a function that enables
//! the instructions (`kernels.rs`), and therefore use no closures.

#[cfg(target_arch = "x86_64")]
mod avx2;
#[cfg(target_arch = "x86_64")]
mod avx512;
mod portable;

use half::{bf16, f16};

pub(crate) use self::portable::Portable;
#[cfg(target_arch = "x86_64")]
pub(crate) use self::{avx2::Avx2, avx512::Avx512, avx512::Avx512With};

/// Partial sums of a dot product. A register of 16 lanes holds those of two rows.
pub(super) const PARTIAL_SUMS: usize = 8;

/// Distance at which a stream of weights is prefetched, in bytes.
pub(super) const AHEAD: usize = 512;
pub(crate) const CACHE_LINE: usize = 64;

/// Registers of 32-bit lanes.
///
/// # Safety
/// All functions need a CPU with the instructions. Pointers must be valid for the elements that are
/// read or written, one per lane unless stated, and need no alignment.
pub(crate) trait Lanes {
    /// 8 or 16.
    const LANES: usize;
    type Floats: Copy;
    type Words: Copy;

    unsafe fn splat(value: f32) -> Self::Floats;
    unsafe fn load(from: *const f32) -> Self::Floats;
    unsafe fn load_f16(from: *const u8) -> Self::Floats;
    unsafe fn store(to: *mut f32, values: Self::Floats);
    unsafe fn mul(a: Self::Floats, b: Self::Floats) -> Self::Floats;
    /// Returns `a · b + c`, rounded once.
    unsafe fn mul_add(a: Self::Floats, b: Self::Floats, c: Self::Floats) -> Self::Floats;

    /// Does the same as [`Self::mul_add`] for one number.
    #[inline(always)]
    fn mul_add_one(a: f32, b: f32, c: f32) -> f32 {
        a.mul_add(b, c)
    }

    /// Stores the columns of `square` as rows that are `stride` elements apart.
    #[inline(always)]
    unsafe fn store_transposed(to: *mut f32, stride: usize, square: [[f32; 8]; 8]) {
        for at in 0..64 {
            // SAFETY: guaranteed by the caller.
            unsafe { *to.add(at / 8 * stride + at % 8) = square[at % 8][at / 8] };
        }
    }

    /// Loads [`PARTIAL_SUMS`] elements at `at` from the first row, and from the second if they fit.
    unsafe fn load_rows(rows: [*const f32; 2], at: usize) -> Self::Floats;
    /// Does the same as [`Self::load_rows`] for bf16.
    unsafe fn load_rows_bf16(rows: [*const bf16; 2], at: usize) -> Self::Floats;
    /// Does the same as [`Self::load_rows`] for f16.
    unsafe fn load_rows_f16(rows: [*const f16; 2], at: usize) -> Self::Floats;
    /// Loads [`PARTIAL_SUMS`] elements, and repeats them to fill the register.
    unsafe fn load_repeated(from: *const f32) -> Self::Floats;
    /// Adds the partial sums of each row as `((0 + 4) + (2 + 6)) + ((1 + 5) + (3 + 7))`.
    /// Four registers share the shuffles.
    unsafe fn totals(sums: [Self::Floats; 4]) -> [[f32; 2]; 4];

    unsafe fn splat_word(word: u32) -> Self::Words;
    unsafe fn load_words(from: *const u8) -> Self::Words;
    /// Loads one signed byte per lane.
    unsafe fn load_bytes(from: *const u8) -> Self::Words;
    unsafe fn and(a: Self::Words, b: Self::Words) -> Self::Words;
    unsafe fn or(a: Self::Words, b: Self::Words) -> Self::Words;
    unsafe fn shift_left(words: Self::Words, bits: u32) -> Self::Words;
    unsafe fn shift_right(words: Self::Words, bits: u32) -> Self::Words;
    /// Converts signed integers.
    unsafe fn to_floats(words: Self::Words) -> Self::Floats;

    /// Starts a sum of [`Self::dot`] with a signed 16-bit number in each half of `halves`.
    unsafe fn start_sum(halves: u32) -> Self::Words;
    /// Adds the products of four `codes` below 128 and four signed `inputs` in each lane. Each half of
    /// a lane may add two of them in 16 bits and wrap around, so its final sum must fit in those.
    unsafe fn dot(sum: Self::Words, codes: Self::Words, inputs: Self::Words) -> Self::Words;
    /// Returns a sum of [`Self::dot`] in 32 bits.
    unsafe fn end_sum(sum: Self::Words) -> Self::Words;

    /// Starts a sum of [`Self::dot_bytes`]. The halves of `minus_8` add up to −8 times the sum of all
    /// inputs that will follow.
    #[inline(always)]
    unsafe fn start_byte_sum(minus_8: u32) -> Self::Words {
        // SAFETY: guaranteed by the caller.
        unsafe { Self::shift_left(Self::start_sum(minus_8), 4) }
    }

    /// Continues a sum of `(code − 128) · input` in 32 bits, for codes of 8 bits. Sets whose
    /// [`Self::dot`] adds in 16 bits replace this function and the one above.
    #[inline(always)]
    unsafe fn dot_bytes(sum: Self::Words, codes: Self::Words, inputs: Self::Words) -> Self::Words {
        // SAFETY: guaranteed by the caller.
        unsafe { Self::dot(sum, codes, inputs) }
    }
}

/// Asks the CPU to load the cache line at `address`, which need not be valid.
#[inline(always)]
pub(crate) fn prefetch(address: *const u8) {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: every x86-64 CPU has the instruction, and it never faults.
    unsafe {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        _mm_prefetch::<_MM_HINT_T0>(address.cast());
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = address;
}

/// Does the same as [`prefetch`] for a line that is needed later, so it goes to the L2 cache only.
#[inline(always)]
pub(crate) fn prefetch_far(address: *const u8) {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: as above.
    unsafe {
        use std::arch::x86_64::{_MM_HINT_T1, _mm_prefetch};
        _mm_prefetch::<_MM_HINT_T1>(address.cast());
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = address;
}

/// Implements functions of [`Lanes`], each as one expression.
macro_rules! primitives {
    ($(fn $name:ident($($arg:ident: $ty:ty),*) $(-> $ret:ty)? $body:block)*) => {$(
        #[inline(always)]
        #[allow(unused_unsafe, reason = "some of the portable functions are safe")]
        unsafe fn $name($($arg: $ty),*) $(-> $ret)? {
            // SAFETY: the caller keeps the rules of `Lanes`.
            unsafe { $body }
        }
    )*};
}
use primitives;
