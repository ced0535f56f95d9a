//! Small f32 matrices for the chunks of a recurrence.

mod product;

use self::product::{Left, multiply};
use crate::ops::transpose::{SIDE, transpose};
use crate::tensor::simd::simd_dispatch;
use crate::tensor::slices::allocate_with;

/// The elements of a cache line. Both sizes of a matrix are padded with zeros to a multiple of it.
pub(super) const LINE: usize = SIDE;
/// Smaller elements of a state count as 0, so that they do not decay into slow subnormal numbers.
const STATE_MIN: f32 = 1e-24;

/// A row-major matrix whose rows start at cache lines.
pub(super) struct Matrix {
    buffer: Vec<f32>,
    /// Position of the first element in `buffer`.
    start: usize,
    rows: usize,
    columns: usize,
    /// Whether all elements above the diagonal are zero, which products then skip.
    lower: bool,
}

impl Matrix {
    /// Creates a matrix whose elements are unspecified.
    fn unwritten(rows: usize, columns: usize) -> Self {
        let (rows, columns) = (rows.next_multiple_of(LINE), columns.next_multiple_of(LINE));
        let (buffer, ()) = allocate_with::<f32, ()>(rows * (columns + LINE) + LINE, |_| ());
        let start = buffer.as_ptr().align_offset(LINE * size_of::<f32>()).min(LINE);
        Self { buffer, start, rows, columns, lower: false }
    }

    pub(super) fn zeros(rows: usize, columns: usize) -> Self {
        let mut zeros = Self::unwritten(rows, columns);
        zeros.buffer.fill(0.0);
        zeros
    }

    /// Creates a matrix of zeros, of which the caller sets none above the diagonal.
    pub(super) fn lower_zeros(size: usize) -> Self {
        Self { lower: true, ..Self::zeros(size, size) }
    }

    /// Creates a matrix by calling `write` with the index and the elements of each row.
    pub(super) fn from_rows(
        rows: usize,
        columns: usize,
        mut write: impl FnMut(usize, &mut [f32]),
    ) -> Self {
        let mut matrix = Self::zeros(rows, columns);
        (0..rows).for_each(|row| write(row, &mut matrix.row_mut(row)[..columns]));
        matrix
    }

    /// Returns the rows and columns, padding included.
    #[inline(always)]
    pub(super) fn dims(&self) -> [usize; 2] {
        [self.rows, self.columns]
    }

    /// Returns the distance between rows. With a power of two they would evict each other from the
    /// L1 cache.
    #[inline(always)]
    pub(super) fn stride(&self) -> usize {
        self.columns + LINE
    }

    #[inline(always)]
    pub(super) fn elements(&self) -> &[f32] {
        &self.buffer[self.start..]
    }

    #[inline(always)]
    pub(super) fn elements_mut(&mut self) -> &mut [f32] {
        &mut self.buffer[self.start..]
    }

    #[inline(always)]
    pub(super) fn row(&self, row: usize) -> &[f32] {
        &self.elements()[row * self.stride()..][..self.columns]
    }

    #[inline(always)]
    pub(super) fn row_mut(&mut self, row: usize) -> &mut [f32] {
        let (from, columns) = (row * self.stride(), self.columns);
        &mut self.elements_mut()[from..][..columns]
    }

    /// Returns the matrix as the left factor of a product.
    pub(super) fn left(&self) -> Left<'_> {
        Left { matrix: self, transposed: false, lower: self.lower }
    }

    /// Returns its transpose as the left factor of a product.
    pub(super) fn t(&self) -> Left<'_> {
        Left { transposed: true, ..self.left() }
    }

    /// Returns `a · b`.
    pub(super) fn product(a: Left<'_>, b: &Self) -> Self {
        let mut c = Self::unwritten(a.dims()[0], b.columns);
        multiply(&mut c, a, b, false, false);
        c
    }

    /// Returns `a · b`, of which only the diagonal and the elements below it are of use.
    pub(super) fn lower_product(a: &Self, b: &Self) -> Self {
        let mut c = Self::unwritten(a.rows, b.columns);
        multiply(&mut c, a.left(), b, false, true);
        c
    }

    /// Adds `a · b`.
    pub(super) fn add_product(&mut self, a: Left<'_>, b: &Self) {
        multiply(self, a, b, true, false);
    }

    pub(super) fn transposed(&self) -> Self {
        let mut transposed = Self::unwritten(self.columns, self.rows);
        transpose_into(&mut transposed, self);
        transposed
    }

    /// Returns the matrix with each row multiplied by its factor.
    pub(super) fn scaled(&self, factors: &[f32]) -> Self {
        let mut scaled = Self::unwritten(self.rows, self.columns);
        scale_into(&mut scaled, self, factors);
        scaled
    }

    /// Returns the product with `other`, element by element.
    pub(super) fn times(&self, other: &Self) -> Self {
        let mut product = Self::unwritten(self.rows, self.columns);
        times_into(&mut product, self, other);
        Self { lower: self.lower || other.lower, ..product }
    }

    /// Adds `factor · other`.
    pub(super) fn add(&mut self, factor: f32, other: &Self) {
        add_to(self, factor, other);
        self.lower &= other.lower;
    }

    /// Returns a state multiplied by a decay.
    pub(super) fn decayed(&self, decay: f32) -> Self {
        let mut decayed = Self::unwritten(self.rows, self.columns);
        decay_into(&mut decayed, self, decay);
        decayed
    }

    pub(super) fn without_diagonal(mut self) -> Self {
        (0..self.rows).for_each(|row| self.row_mut(row)[row] = 0.0);
        self
    }

    /// Returns the dot product of each row with that of `other`.
    pub(super) fn row_dots(&self, other: &Self) -> Vec<f32> {
        let mut lanes = vec![[0.0; LINE]; self.rows];
        dots_into(&mut lanes, self, other);
        lanes.iter().map(|lanes| lanes.iter().sum()).collect()
    }
}

simd_dispatch! {
    fn transpose_into(to: &mut Matrix, from: &Matrix) {
        let mut square = [[0; SIDE]; SIDE];
        for top in 0..from.rows / SIDE {
            for left in 0..from.columns / SIDE {
                for (i, words) in square.iter_mut().enumerate() {
                    *words = from.row(top * SIDE + i).as_chunks::<SIDE>().0[left].map(f32::to_bits);
                }
                transpose(&mut square);
                for (i, words) in square.iter().enumerate() {
                    to.row_mut(left * SIDE + i).as_chunks_mut().0[top] = words.map(f32::from_bits);
                }
            }
        }
    }
}

simd_dispatch! {
    fn scale_into(to: &mut Matrix, from: &Matrix, factors: &[f32]) {
        for (row, &factor) in factors[..from.rows].iter().enumerate() {
            for (to, x) in to.row_mut(row).iter_mut().zip(from.row(row)) {
                *to = factor * x;
            }
        }
    }
}

simd_dispatch! {
    fn times_into(to: &mut Matrix, a: &Matrix, b: &Matrix) {
        for row in 0..a.rows {
            for ((to, a), b) in to.row_mut(row).iter_mut().zip(a.row(row)).zip(b.row(row)) {
                *to = a * b;
            }
        }
    }
}

simd_dispatch! {
    fn add_to(to: &mut Matrix, factor: f32, from: &Matrix) {
        for row in 0..from.rows {
            for (to, x) in to.row_mut(row).iter_mut().zip(from.row(row)) {
                *to += factor * x;
            }
        }
    }
}

simd_dispatch! {
    fn decay_into(to: &mut Matrix, from: &Matrix, decay: f32) {
        for row in 0..from.rows {
            for (to, x) in to.row_mut(row).iter_mut().zip(from.row(row)) {
                *to = if (decay * x).abs() < STATE_MIN { 0.0 } else { decay * x };
            }
        }
    }
}

simd_dispatch! {
    /// Writes the partial sums of each row's dot product.
    fn dots_into(lanes: &mut [[f32; LINE]], a: &Matrix, b: &Matrix) {
        for (row, lanes) in lanes.iter_mut().enumerate() {
            let mut sums = [0.0; LINE];
            for (a, b) in a.row(row).as_chunks::<LINE>().0.iter().zip(b.row(row).as_chunks::<LINE>().0) {
                for i in 0..LINE {
                    sums[i] += a[i] * b[i];
                }
            }
            *lanes = sums;
        }
    }
}
