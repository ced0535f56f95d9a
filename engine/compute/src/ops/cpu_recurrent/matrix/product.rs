//! Products of small matrices. They stay in the L2 cache, so they are not packed as a large GEMM's.
//!
//! Each element is one chain of fused multiply-adds, so all instruction sets compute the same bits.

#![expect(unsafe_code, reason = "vector instructions")]

use std::ops::Range;
use std::sync::LazyLock;

use super::Matrix;
use crate::ops::cpu_decode::lanes::{self, Lanes};

/// The left factor of a product.
#[derive(Clone, Copy)]
pub(crate) struct Left<'a> {
    pub(super) matrix: &'a Matrix,
    pub(super) transposed: bool,
    /// Whether `matrix` has only zeros above its diagonal.
    pub(super) lower: bool,
}

impl Left<'_> {
    pub(super) fn dims(&self) -> [usize; 2] {
        let [rows, columns] = self.matrix.dims();
        if self.transposed { [columns, rows] } else { [rows, columns] }
    }

    /// Returns the columns that may be nonzero in `rows`.
    #[inline(always)]
    fn columns(&self, rows: Range<usize>) -> Range<usize> {
        match (self.lower, self.transposed) {
            (true, false) => 0..rows.end,
            (true, true) => rows.start..self.dims()[1],
            (false, _) => 0..self.dims()[1],
        }
    }
}

/// The arguments of [`multiply`], whose sizes match.
struct Product<'a> {
    c: &'a mut Matrix,
    a: Left<'a>,
    b: &'a Matrix,
    accumulate: bool,
    lower: bool,
}

/// Computes `c = a · b`, or adds it to `c`. With `lower`, tiles above the diagonal get no terms.
///
/// # Panics
/// If the sizes do not match.
pub(super) fn multiply(c: &mut Matrix, a: Left<'_>, b: &Matrix, accumulate: bool, lower: bool) {
    static FASTEST: LazyLock<Kernel> = LazyLock::new(|| kernels()[0]);
    let ([rows, depth], [inner, columns]) = (a.dims(), b.dims());
    assert!(depth == inner && c.dims() == [rows, columns] && (!a.lower || rows == depth));
    // SAFETY: this CPU has the instructions, and the sizes match.
    unsafe { FASTEST(&mut Product { c, a, b, accumulate, lower }) }
}

type Kernel = unsafe fn(&mut Product<'_>);

/// Returns the kernels that this CPU can run, the fastest first.
fn kernels() -> Vec<Kernel> {
    let portable: Kernel = strips::<lanes::Portable, 2>;
    let kernels = [
        #[cfg(target_arch = "x86_64")]
        crate::isa::compile_for!(Avx512, |of: &mut Product<'_>| strips::<lanes::Avx512, 8>(of)),
        #[cfg(target_arch = "x86_64")]
        crate::isa::compile_for!(Avx2, |of: &mut Product<'_>| strips::<lanes::Avx2, 4>(of)),
        Some(portable),
    ];
    kernels.into_iter().flatten().collect()
}

/// Computes the product in strips of two registers; a strip of `b` stays in the L1 cache.
///
/// # Safety
/// The CPU must have the instructions of `L`. `ROWS` and `L::LANES` must divide 16.
#[inline(always)]
unsafe fn strips<L: Lanes, const ROWS: usize>(product: &mut Product<'_>) {
    let [rows, columns] = product.c.dims();
    for left in (0..columns).step_by(2 * L::LANES) {
        for top in (0..rows).step_by(ROWS) {
            // SAFETY: the sizes of a matrix are multiples of 16, so the tile is inside of it.
            unsafe {
                if left + 2 * L::LANES <= columns {
                    tile::<L, ROWS, 2>(product, top, left);
                } else {
                    tile::<L, ROWS, 1>(product, top, left);
                }
            }
        }
    }
}

/// Computes `ROWS` rows of `WIDE` registers.
///
/// # Safety
/// The CPU must have the instructions of `L`, and the tile must be inside of `c`.
#[inline(always)]
unsafe fn tile<L: Lanes, const ROWS: usize, const WIDE: usize>(
    product: &mut Product<'_>,
    top: usize,
    left: usize,
) {
    let (a, b) = (product.a, product.b);
    let skipped = product.lower && left >= top + ROWS;
    let terms = if skipped { 0..0 } else { a.columns(top..top + ROWS) };
    let (down, across) = if a.transposed { (1, a.matrix.stride()) } else { (a.matrix.stride(), 1) };
    let (b_stride, c_stride) = (b.stride(), product.c.stride());
    // SAFETY: guaranteed by the caller, and the sizes of the matrices match.
    unsafe {
        let a = a.matrix.elements().as_ptr().add(top * down);
        let b = b.elements().as_ptr().add(left);
        let c = product.c.elements_mut().as_mut_ptr().add(top * c_stride + left);
        let mut sums = [[L::splat(0.0); WIDE]; ROWS];
        if product.accumulate {
            for (i, sums) in sums.iter_mut().enumerate() {
                for (j, sum) in sums.iter_mut().enumerate() {
                    *sum = L::load(c.add(i * c_stride + j * L::LANES));
                }
            }
        }
        for term in terms {
            let mut row = [L::splat(0.0); WIDE];
            for (j, part) in row.iter_mut().enumerate() {
                *part = L::load(b.add(term * b_stride + j * L::LANES));
            }
            for (i, sums) in sums.iter_mut().enumerate() {
                let factor = L::splat(*a.add(i * down + term * across));
                for (sum, part) in sums.iter_mut().zip(&row) {
                    *sum = L::mul_add(factor, *part, *sum);
                }
            }
        }
        for (i, sums) in sums.iter().enumerate() {
            for (j, sum) in sums.iter().enumerate() {
                L::store(c.add(i * c_stride + j * L::LANES), *sum);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_instruction_set_multiplies_triangles_and_transposes() {
        const SIZE: usize = 48;
        let value = |i: usize, j: usize| ((i * i + 3 * j) % 7) as f32 - 2.0;
        let matrix = |lower: bool| {
            Matrix::from_rows(SIZE, SIZE, |i, row| {
                let end = if lower { i + 1 } else { SIZE };
                row[..end].iter_mut().enumerate().for_each(|(j, x)| *x = value(i, j));
            })
        };
        let b = &matrix(false);
        for (kernel, case) in kernels().into_iter().flat_map(|k| (0..16).map(move |c| (k, c))) {
            let [transposed, triangle, accumulate, lower] = [1, 2, 4, 8].map(|bit| case & bit != 0);
            let (factor, mut c) = (matrix(triangle), matrix(false));
            let a = Left { matrix: &factor, transposed, lower: triangle };
            // SAFETY: this CPU has the instructions, and the sizes match.
            unsafe { kernel(&mut Product { c: &mut c, a, b, accumulate, lower }) };
            let left = |i, k| if transposed { factor.row(k)[i] } else { factor.row(i)[k] };
            for (i, j) in (0..SIZE * SIZE).map(|at| (at / SIZE, at % SIZE)) {
                let sum: f32 = (0..SIZE).map(|k| left(i, k) * value(k, j)).sum();
                let expected = if accumulate { sum + value(i, j) } else { sum };
                assert!((lower && j > i) || c.row(i)[j] == expected, "case {case}: {i}, {j}");
            }
        }
    }
}
