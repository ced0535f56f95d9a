//! Micro-kernel for CPUs with neither instruction: bf16 is converted to f32 by a shift and
//! multiplied in f32, six rows at a time.
//!
//! The pairs of the panel are converted when they are read.

use std::arch::x86_64::{
    __m256, __m256i, _mm256_and_si256, _mm256_castsi256_ps, _mm256_fmadd_ps, _mm256_loadu_ps,
    _mm256_loadu_si256, _mm256_set1_epi32, _mm256_set1_ps, _mm256_setzero_ps, _mm256_slli_epi32,
    _mm256_storeu_ps,
};

use half::bf16;

use super::converted::{Converted, blocks};
use super::{COLUMNS, LANES, ROWS, Strip, Sums};

/// Elements per 256-bit register, half of [`LANES`].
const HALF: usize = LANES / 2;

/// Returns whether the CPU has the instructions for [`sums`].
pub(super) fn is_supported() -> bool {
    crate::isa::has_features!("avx2", "fma")
}

/// Returns the number of rows to process together: as many as fit in the registers and, if
/// possible, enough to keep them busy.
pub(super) fn height(rows: usize) -> usize {
    match rows {
        8 => 4,
        6.. => 6,
        4.. => 4,
        2.. => 2,
        _ => 1,
    }
}

/// Computes the first `rows` of `sums`. `left` has the strips' rows in blocks of [`height`], and the
/// panels cover `registers`.
///
/// # Safety
/// The CPU must have the instructions ([`is_supported`]).
#[expect(unsafe_code, reason = "instructions that not every machine has")]
pub(super) unsafe fn sums(
    rows: usize,
    registers: usize,
    strips: &[Strip<'_>],
    sums: &mut Sums,
    left: &Converted,
) {
    sums.0[..rows].iter_mut().for_each(|row| row.fill(0.0));
    for (left, panel, pairs) in left.parts(rows, registers, strips) {
        for register in 0..registers {
            // SAFETY: guaranteed by the caller.
            unsafe { add(rows, &Part { left, panel, pairs, registers, register }, &mut sums.0) };
        }
    }
}

/// A part of the summed dimension and 16 columns.
struct Part<'a> {
    left: &'a [f32],
    panel: &'a [bf16],
    pairs: usize,
    /// Registers of [`LANES`] columns in the panel; `register` is the index of this one.
    registers: usize,
    register: usize,
}

/// Adds the product of the part to 16 columns of each row.
///
/// # Safety
/// As [`sums`].
#[expect(unsafe_code, reason = "instructions that not every machine has")]
unsafe fn add(rows: usize, part: &Part<'_>, sums: &mut [[f32; COLUMNS]; ROWS]) {
    for (from, count) in blocks(rows, height) {
        // SAFETY: guaranteed by the caller.
        unsafe {
            match count {
                6 => block::<6>(from, part, sums),
                4 => block::<4>(from, part, sums),
                2 => block::<2>(from, part, sums),
                _ => block::<1>(from, part, sums),
            }
        }
    }
}

/// Does the work of [`add`] for rows `from..from + M`.
///
/// # Safety
/// As [`sums`].
#[expect(unsafe_code, reason = "instructions that not every machine has, on raw pointers")]
unsafe fn block<const M: usize>(from: usize, part: &Part<'_>, sums: &mut [[f32; COLUMNS]; ROWS]) {
    let (depth, width) = (2 * part.pairs, 2 * LANES * part.registers);
    let left = &part.left[from * depth..][..M * depth];
    let panel = &part.panel[2 * LANES * part.register..];
    assert!(part.pairs == 0 || panel.len() >= (part.pairs - 1) * width + 2 * LANES);
    let columns = LANES * part.register;
    assert!(columns + LANES <= COLUMNS && from + M <= ROWS);
    // SAFETY: `Isa` selects this code only on CPUs with the instructions. The assertions above
    // cover rows, panel and sums.
    unsafe {
        let sums = sums.as_mut_ptr().add(from).cast::<f32>().add(columns);
        multiply::<M>(left.as_ptr(), panel.as_ptr(), width, part.pairs, sums);
    }
}

/// # Safety
/// The CPU must have the instructions. `left` must point to `pairs` blocks of one pair for each of
/// `M` rows, `panel` to `pairs` blocks of two registers of pairs, `width` elements apart, and
/// `sums` to `M` rows of 16 elements, [`COLUMNS`] apart.
#[expect(unsafe_code, reason = "instructions that not every machine has, on raw pointers")]
#[expect(clippy::needless_range_loop, reason = "counted loops become registers, iterators do not")]
#[target_feature(enable = "avx2,fma")]
unsafe fn multiply<const M: usize>(
    left: *const f32,
    panel: *const bf16,
    width: usize,
    pairs: usize,
    sums: *mut f32,
) {
    let mut all = [[_mm256_setzero_ps(); 2]; M];
    // SAFETY: guaranteed by the caller, here and below.
    let at = |i: usize, j: usize| unsafe { sums.add(i * COLUMNS + j * HALF) };
    for i in 0..M {
        for j in 0..2 {
            all[i][j] = unsafe { _mm256_loadu_ps(at(i, j)) };
        }
    }
    for pair in 0..pairs {
        let two: [*const __m256i; 2] =
            [0, 1].map(|j| unsafe { panel.add(pair * width + 2 * HALF * j).cast() });
        // The first element of a pair is the lower half of its 32 bits.
        let first = two.map(|two| unsafe { lower(_mm256_loadu_si256(two)) });
        for i in 0..M {
            let number = unsafe { _mm256_set1_ps(*left.add(2 * (pair * M + i))) };
            for j in 0..2 {
                all[i][j] = _mm256_fmadd_ps(number, first[j], all[i][j]);
            }
        }
        let second = two.map(|two| unsafe { upper(_mm256_loadu_si256(two)) });
        for i in 0..M {
            let number = unsafe { _mm256_set1_ps(*left.add(2 * (pair * M + i) + 1)) };
            for j in 0..2 {
                all[i][j] = _mm256_fmadd_ps(number, second[j], all[i][j]);
            }
        }
    }
    for i in 0..M {
        for j in 0..2 {
            unsafe { _mm256_storeu_ps(at(i, j), all[i][j]) };
        }
    }
}

#[inline]
#[target_feature(enable = "avx2")]
fn lower(pairs: __m256i) -> __m256 {
    _mm256_castsi256_ps(_mm256_slli_epi32::<16>(pairs))
}

#[inline]
#[target_feature(enable = "avx2")]
fn upper(pairs: __m256i) -> __m256 {
    _mm256_castsi256_ps(_mm256_and_si256(pairs, _mm256_set1_epi32(-1 << 16)))
}
