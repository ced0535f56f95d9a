//! Rows of left factors in f32, for kernels that multiply f32.
//!
//! The rows are converted once for all tiles in a row of tiles, and stored in the order they are
//! read. With the stride of a matrix the rows would evict each other from the L1 cache.

use std::arch::x86_64::{
    __m128d, __m256d, __m256i, _mm_loadu_si128, _mm_storeu_pd, _mm256_castpd256_pd128,
    _mm256_castsi256_pd, _mm256_cvtepu16_epi32, _mm256_extractf128_pd, _mm256_slli_epi32,
    _mm256_unpackhi_pd, _mm256_unpacklo_pd, _mm512_castsi512_si256, _mm512_cvtepu16_epi32,
    _mm512_extracti64x4_epi64, _mm512_maskz_loadu_epi32, _mm512_permutex2var_epi64,
    _mm512_setr_epi64, _mm512_setzero_si512, _mm512_slli_epi32, _mm512_storeu_si512,
    _mm512_unpackhi_epi32, _mm512_unpackhi_epi64, _mm512_unpacklo_epi32, _mm512_unpacklo_epi64,
};
use std::cell::Cell;

use half::bf16;

use super::{LANES, LeftRows, Strip};
use crate::tensor::element::Element;
use crate::tensor::slices::upcast;

/// Rows that only the AVX-512 kernel processes together.
pub(super) const EIGHT: usize = 8;

/// Pairs along the summed dimension per part. Rows and columns of this length fit in the L1 cache
/// (32 KiB).
const PAIRS: usize = 128;

/// Returns how many of the remaining rows a kernel processes next.
pub(super) type Height = fn(usize) -> usize;

/// Iterates over the parts of the summed dimension: first pair and number of pairs.
fn parts(pairs: usize) -> impl Iterator<Item = (usize, usize)> {
    (0..pairs).step_by(PAIRS).map(move |from| (from, PAIRS.min(pairs - from)))
}

/// Iterates over the blocks of rows that are multiplied together: first row and number of rows.
pub(super) fn blocks(rows: usize, height: Height) -> impl Iterator<Item = (usize, usize)> {
    let mut from = 0;
    std::iter::from_fn(move || {
        let count = (from < rows).then(|| height(rows - from))?;
        from += count;
        Some((from - count, count))
    })
}

/// The converted rows, ordered by strip, part of the summed dimension, block of rows, pair and row.
#[derive(Default)]
pub(super) struct Converted(Vec<f32>);

thread_local! {
    static SPARE: Cell<Converted> = Cell::default();
}

impl Converted {
    /// Reuses the buffer of an earlier instance on this thread.
    pub(super) fn reuse() -> Self {
        SPARE.take()
    }

    /// Leaves the buffer to the next instance on this thread.
    pub(super) fn recycle(&mut self) {
        SPARE.set(std::mem::take(self));
    }

    /// Converts `rows` rows of each of `lefts`.
    ///
    /// # Safety
    /// The CPU must have AVX2, and AVX-512F if `height` returns [`EIGHT`].
    #[expect(unsafe_code, reason = "instructions that not every machine has")]
    pub(super) unsafe fn load_rows<'a>(
        &mut self,
        rows: usize,
        lefts: impl Iterator<Item = &'a LeftRows<'a>>,
        height: Height,
    ) {
        let mut end = 0;
        for left in lefts {
            let begin = end;
            end += 2 * left.pairs * rows;
            if self.0.len() < end {
                self.0.resize(end, 0.0);
            }
            // Each row is read sequentially.
            for (first, count) in blocks(rows, height) {
                for (from, pairs) in parts(left.pairs) {
                    let to = begin + 2 * (from * rows + first * pairs);
                    let to = &mut self.0[to..][..2 * count * pairs];
                    let row = |row: usize| {
                        &left.elements[(first + row) * left.stride + 2 * from..][..2 * pairs]
                    };
                    if count == EIGHT {
                        // SAFETY: guaranteed by the caller.
                        unsafe { upcast_eight(to, std::array::from_fn(row)) };
                        continue;
                    }
                    for at in (0..count).step_by(2) {
                        if at + 1 < count {
                            let two = [row(at), row(at + 1)];
                            // SAFETY: guaranteed by the caller.
                            unsafe { upcast_two(&mut to[2 * at..], 2 * count, two) };
                        } else {
                            upcast(to, row(at));
                        }
                    }
                }
            }
        }
    }

    /// Iterates over the parts of the summed dimension of strips whose `rows` rows were converted.
    /// An item has these rows, the panel from this part on (`registers` registers wide), and the
    /// number of pairs.
    pub(super) fn parts<'a>(
        &'a self,
        rows: usize,
        registers: usize,
        strips: &'a [Strip<'_>],
    ) -> impl Iterator<Item = (&'a [f32], &'a [bf16], usize)> {
        let mut left = &self.0[..];
        let panels = strips.iter().flat_map(move |strip| {
            let panel = move |from: usize| &strip.panel[2 * from * registers * LANES..];
            parts(strip.left.pairs).map(move |(from, pairs)| (panel(from), pairs))
        });
        panels.map(move |(panel, pairs)| {
            let (here, rest) = left.split_at(2 * pairs * rows);
            left = rest;
            (here, panel, pairs)
        })
    }
}

/// Converts eight rows at once like [`upcast`]. The output has one register per pair index, with
/// that pair of every row.
///
/// # Safety
/// The CPU must have AVX-512F.
#[expect(unsafe_code, reason = "instructions that not every machine has")]
unsafe fn upcast_eight(to: &mut [f32], rows: [&[bf16]; EIGHT]) {
    /// Elements per register.
    const REGISTER_ELEMENTS: usize = 2 * EIGHT;
    #[target_feature(enable = "avx512f")]
    fn put(to: &mut [[f32; REGISTER_ELEMENTS]], pair: usize, elements: __m256i) {
        if let Some(to) = to.get_mut(pair) {
            let wide = _mm512_slli_epi32::<16>(_mm512_cvtepu16_epi32(elements));
            // SAFETY: `to` has the size of a register.
            unsafe { _mm512_storeu_si512(to.as_mut_ptr().cast(), wide) }
        }
    }
    // Counted loops become registers, and iterators do not.
    #[target_feature(enable = "avx512f")]
    fn avx512(to: &mut [f32], rows: [&[bf16]; EIGHT]) {
        // These indices alternate the 128-bit lanes of two registers.
        let lower = _mm512_setr_epi64(0, 1, 8, 9, 2, 3, 10, 11);
        let upper = _mm512_setr_epi64(4, 5, 12, 13, 6, 7, 14, 15);
        for (part, to) in to.as_chunks_mut().0.chunks_mut(REGISTER_ELEMENTS).enumerate() {
            let mask = u16::MAX >> (REGISTER_ELEMENTS - to.len());
            let mut words = [_mm512_setzero_si512(); EIGHT];
            for i in 0..EIGHT {
                let row = &rows[i][2 * part * REGISTER_ELEMENTS..][..2 * to.len()];
                // SAFETY: the mask limits the read to the pairs of the row.
                words[i] = unsafe { _mm512_maskz_loadu_epi32(mask, row.as_ptr().cast()) };
            }
            // Pairs 0, 1, 2 and 3 of four rows each, in every 128-bit lane.
            let mut fours = [[_mm512_setzero_si512(); 4]; 2];
            for i in 0..2 {
                let [a, b, c, d] =
                    [words[4 * i], words[4 * i + 1], words[4 * i + 2], words[4 * i + 3]];
                let (low, low_too) = (_mm512_unpacklo_epi32(a, b), _mm512_unpacklo_epi32(c, d));
                let (high, high_too) = (_mm512_unpackhi_epi32(a, b), _mm512_unpackhi_epi32(c, d));
                fours[i][0] = _mm512_unpacklo_epi64(low, low_too);
                fours[i][1] = _mm512_unpackhi_epi64(low, low_too);
                fours[i][2] = _mm512_unpacklo_epi64(high, high_too);
                fours[i][3] = _mm512_unpackhi_epi64(high, high_too);
            }
            for i in 0..4 {
                let first = _mm512_permutex2var_epi64(fours[0][i], lower, fours[1][i]);
                let second = _mm512_permutex2var_epi64(fours[0][i], upper, fours[1][i]);
                put(to, i, _mm512_castsi512_si256(first));
                put(to, i + 4, _mm512_extracti64x4_epi64::<1>(first));
                put(to, i + 8, _mm512_castsi512_si256(second));
                put(to, i + 12, _mm512_extracti64x4_epi64::<1>(second));
            }
        }
    }
    // SAFETY: guaranteed by the caller.
    unsafe { avx512(to, rows) }
}

/// Converts two rows at once like [`upcast`]. The output has the same pair of both rows side by
/// side, and pairs `stride` elements apart.
///
/// # Safety
/// The CPU must have AVX2.
#[expect(unsafe_code, reason = "instructions that not every machine has")]
unsafe fn upcast_two(to: &mut [f32], stride: usize, rows: [&[bf16]; 2]) {
    #[target_feature(enable = "avx2")]
    fn eight(row: &[bf16; 8]) -> __m256d {
        // SAFETY: eight elements of 16 bits.
        let row = unsafe { _mm_loadu_si128(row.as_ptr().cast()) };
        _mm256_castsi256_pd(_mm256_slli_epi32::<16>(_mm256_cvtepu16_epi32(row)))
    }
    #[target_feature(enable = "avx2")]
    fn put(to: &mut [f32], two: __m128d) {
        assert!(to.len() >= 4);
        // SAFETY: four elements of 32 bits.
        unsafe { _mm_storeu_pd(to.as_mut_ptr().cast(), two) }
    }
    #[target_feature(enable = "avx2")]
    fn avx2(to: &mut [f32], stride: usize, [first, second]: [&[bf16]; 2]) {
        let (a, b) = (first.as_chunks::<8>(), second.as_chunks::<8>());
        for (four, (a, b)) in a.0.iter().zip(b.0).enumerate() {
            let to = &mut to[4 * four * stride..][..3 * stride + 4];
            // Four pairs of each row. Unpacking interleaves them within each half of a register.
            let (a, b) = (eight(a), eight(b));
            let (even, odd) = (_mm256_unpacklo_pd(a, b), _mm256_unpackhi_pd(a, b));
            put(to, _mm256_castpd256_pd128(even));
            put(&mut to[stride..], _mm256_castpd256_pd128(odd));
            put(&mut to[2 * stride..], _mm256_extractf128_pd::<1>(even));
            put(&mut to[3 * stride..], _mm256_extractf128_pd::<1>(odd));
        }
        let rest = a.1.as_chunks::<2>().0.iter().zip(b.1.as_chunks::<2>().0);
        for (pair, (a, b)) in (4 * a.0.len()..).zip(rest) {
            let four = [a[0].upcast(), a[1].upcast(), b[0].upcast(), b[1].upcast()];
            to[pair * stride..][..4].copy_from_slice(&four);
        }
    }
    // SAFETY: guaranteed by the caller.
    unsafe { avx2(to, stride, rows) }
}
