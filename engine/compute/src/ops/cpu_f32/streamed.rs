//! Products in f32 of up to a few hundred rows with a weight that comes from main memory, on one core.
//!
//! With so few rows, reading a weight takes about as long as multiplying it. A general GEMM does one after
//! the other. Here the micro-kernel prefetches the next rows of the weight while it multiplies a block of
//! the current ones, which is packed into the L1 cache.

#![expect(unsafe_code, reason = "vector instructions on raw pointers")]

use crate::ops::cpu_decode::lanes::{self, CACHE_LINE, Lanes};
use crate::tensor::Element;

/// Rows of a tile, whose sums are in registers.
const ROWS: usize = 6;
/// Most rows and columns of a packed block (24 KiB).
pub(super) const DEPTH: usize = 96;
pub(super) const COLUMNS: usize = 64;

#[repr(align(64))]
struct Block([f32; DEPTH * COLUMNS]);

/// `out = left · w`, or `out = left · wᵀ` if `transposed` is set.
pub(super) struct Product<'a> {
    /// `[rows, columns]` and `[rows, depth]`, each with the distance between its rows.
    pub(super) out: (&'a mut [f32], usize),
    pub(super) left: (&'a [f32], usize),
    pub(super) transposed: bool,
    pub(super) rows: usize,
    pub(super) columns: usize,
    /// Whether the result is added to `out`.
    pub(super) add: bool,
}

/// The next address to prefetch, and its progress in bytes with each term of a tile.
struct Lookahead {
    next: *const u8,
    pace: usize,
}

impl Product<'_> {
    /// Computes the product with the widest instructions of this CPU. `w` is `[depth, columns]`, or
    /// `[columns, depth]` if it is transposed.
    pub(super) fn run<N: Element>(self, w: &[N]) {
        let (last, depth) = (self.rows - 1, w.len() / self.columns);
        assert!(self.out.0.len() >= last * self.out.1 + self.columns);
        assert!(self.left.0.len() >= last * self.left.1 + depth);
        #[cfg(target_arch = "x86_64")]
        {
            #[target_feature(enable = "avx512f")]
            unsafe fn avx512<N: Element>(product: Product<'_>, w: &[N]) {
                // SAFETY: guaranteed by the caller. The functions of `Lanes` used here need no more.
                unsafe { product.blocks::<lanes::Avx512, 4, N>(w) }
            }
            #[target_feature(enable = "avx2,fma")]
            unsafe fn avx2<N: Element>(product: Product<'_>, w: &[N]) {
                // SAFETY: as above.
                unsafe { product.blocks::<lanes::Avx2, 2, N>(w) }
            }
            if crate::isa::has_features!("avx512f") {
                // SAFETY: the instructions and the sizes are checked above.
                return unsafe { avx512(self, w) };
            } else if crate::isa::has_features!("avx2", "fma") {
                // SAFETY: as above.
                return unsafe { avx2(self, w) };
            }
        }
        // SAFETY: the sizes are checked above.
        unsafe { self.blocks::<lanes::Portable, 1, N>(w) }
    }

    /// Multiplies block by block, in the order of the weight's rows. A tile is `W` registers wide.
    ///
    /// # Safety
    /// The CPU must have the instructions of `L`, and the slices must hold their matrices.
    #[inline(always)]
    unsafe fn blocks<L: Lanes, const W: usize, N: Element>(mut self, w: &[N]) {
        let (columns, depth) = (self.columns, w.len() / self.columns);
        let (across, down) = (columns.div_ceil(COLUMNS), depth.div_ceil(DEPTH));
        let band = if self.transposed { COLUMNS * depth } else { DEPTH * columns };
        let pace = (W * L::LANES * size_of::<N>()).div_ceil(self.rows.div_ceil(ROWS));
        let mut ahead = Lookahead { next: std::ptr::null(), pace: pace.min(CACHE_LINE) };
        let mut block = Block([0.0; DEPTH * COLUMNS]);
        let (bands, within) = if self.transposed { (across, down) } else { (down, across) };
        for outer in 0..bands {
            ahead.next = w.as_ptr().wrapping_add((outer + 1) * band).cast();
            for inner in 0..within {
                let (column, term) = if self.transposed { (outer, inner) } else { (inner, outer) };
                let (column, term) = (column * COLUMNS, term * DEPTH);
                let (width, terms) = (COLUMNS.min(columns - column), DEPTH.min(depth - term));
                // SAFETY: guaranteed by the caller, and the block is within the matrices.
                unsafe {
                    if self.transposed {
                        let w = &w[column * depth + term..];
                        pack_transposed::<L, N>(&mut block, (w, depth), [width, terms]);
                    } else {
                        pack(&mut block, (&w[term * columns + column..], columns), [terms, width]);
                    }
                    self.tiles::<L, W>(&block, [term, terms], [column, width], &mut ahead);
                }
            }
        }
    }

    /// Multiplies all rows by a block, given by the first and the number of its terms and columns.
    #[inline(always)]
    unsafe fn tiles<L: Lanes, const W: usize>(
        &mut self,
        block: &Block,
        [term, terms]: [usize; 2],
        [column, width]: [usize; 2],
        ahead: &mut Lookahead,
    ) {
        let mut row = 0;
        while row < self.rows {
            let rows = match self.rows - row {
                ROWS.. => ROWS,
                4.. => 4,
                2.. => 2,
                _ => 1,
            };
            let mut from = 0;
            while from < width {
                let wide = width - from >= W * L::LANES;
                let tile = Tile {
                    out: (self.out.0[row * self.out.1 + column + from..].as_mut_ptr(), self.out.1),
                    left: (self.left.0[row * self.left.1 + term..].as_ptr(), self.left.1),
                    right: block.0[from..].as_ptr(),
                    terms,
                    columns: if wide { W * L::LANES } else { L::LANES.min(width - from) },
                    add: self.add || term > 0,
                };
                // SAFETY: guaranteed by the caller, and the tile is within the block.
                unsafe {
                    match (rows, wide) {
                        (ROWS, true) => tile.multiply::<L, ROWS, W>(ahead),
                        (4, true) => tile.multiply::<L, 4, W>(ahead),
                        (2, true) => tile.multiply::<L, 2, W>(ahead),
                        (_, true) => tile.multiply::<L, 1, W>(ahead),
                        (ROWS, _) => tile.multiply::<L, ROWS, 1>(ahead),
                        (4, _) => tile.multiply::<L, 4, 1>(ahead),
                        (2, _) => tile.multiply::<L, 2, 1>(ahead),
                        _ => tile.multiply::<L, 1, 1>(ahead),
                    }
                }
                from += tile.columns;
            }
            row += rows;
        }
    }
}

/// Copies `rows` rows of `width` elements, `stride` apart in `w`, to the rows of `block`.
#[inline(always)]
fn pack<N: Element>(block: &mut Block, (w, stride): (&[N], usize), [rows, width]: [usize; 2]) {
    for (row, to) in block.0.as_chunks_mut::<COLUMNS>().0[..rows].iter_mut().enumerate() {
        let from = &w[row * stride..][..width];
        // With a known length the loop becomes a few registers.
        if let Some(from) = from.first_chunk::<COLUMNS>() {
            (0..COLUMNS).for_each(|i| to[i] = from[i].upcast());
        } else {
            (0..width).for_each(|i| to[i] = from[i].upcast());
        }
    }
}

/// Does the same as [`pack`] to the columns of `block`.
///
/// # Safety
/// The CPU must have the instructions of `L`.
#[inline(always)]
unsafe fn pack_transposed<L: Lanes, N: Element>(
    block: &mut Block,
    (w, stride): (&[N], usize),
    [rows, width]: [usize; 2],
) {
    const SIDE: usize = 8;
    assert!(w.len() >= (rows - 1) * stride + width && rows <= COLUMNS && width <= DEPTH);
    let (whole_rows, whole_width) = (rows - rows % SIDE, width - width % SIDE);
    for row in (0..whole_rows).step_by(SIDE) {
        for at in (0..whole_width).step_by(SIDE) {
            let mut square = [[0.0; SIDE]; SIDE];
            // SAFETY: the square is within both matrices, as asserted above.
            unsafe {
                for (i, to) in square.iter_mut().enumerate() {
                    let from = w.as_ptr().add((row + i) * stride + at).cast::<[N; SIDE]>().read();
                    (0..SIDE).for_each(|j| to[j] = from[j].upcast());
                }
                L::store_transposed(block.0.as_mut_ptr().add(at * COLUMNS + row), COLUMNS, square);
            }
        }
    }
    for row in 0..rows {
        for at in if row < whole_rows { whole_width } else { 0 }..width {
            block.0[at * COLUMNS + row] = w[row * stride + at].upcast();
        }
    }
}

/// A part of the result whose sums fit in the registers, and its factors.
struct Tile {
    out: (*mut f32, usize),
    left: (*const f32, usize),
    /// In a [`Block`]. Lanes beyond `columns` hold any numbers, and their sums are dropped.
    right: *const f32,
    terms: usize,
    columns: usize,
    add: bool,
}

impl Tile {
    /// Computes `M` rows of `W` registers; only a single register may have fewer columns than lanes.
    ///
    /// # Safety
    /// The CPU must have the instructions of `L`, and the pointers must be valid for the tile.
    #[inline(always)]
    #[expect(
        clippy::needless_range_loop,
        reason = "counted loops become registers, iterators do not"
    )]
    unsafe fn multiply<L: Lanes, const M: usize, const W: usize>(&self, ahead: &mut Lookahead) {
        let Self { out: (out, out_stride), left: (left, left_stride), right, terms, columns, add } =
            *self;
        // SAFETY: guaranteed by the caller.
        unsafe {
            for i in 0..M * W {
                lanes::prefetch(out.wrapping_add(i / W * out_stride + i % W * L::LANES).cast());
            }
            let (mut sums, mut next) = ([[L::splat(0.0); W]; M], ahead.next);
            for term in 0..terms {
                lanes::prefetch_far(next);
                next = next.wrapping_add(ahead.pace);
                let mut weights = [L::splat(0.0); W];
                for j in 0..W {
                    weights[j] = L::load(right.add(term * COLUMNS + j * L::LANES));
                }
                for i in 0..M {
                    let factor = L::splat(*left.add(i * left_stride + term));
                    for j in 0..W {
                        sums[i][j] = L::mul_add(factor, weights[j], sums[i][j]);
                    }
                }
            }
            ahead.next = next;
            for i in 0..M {
                for j in 0..W {
                    let out = out.add(i * out_stride + j * L::LANES);
                    if W == 1 && columns < L::LANES {
                        let mut all = [0.0; 16];
                        L::store(all.as_mut_ptr(), sums[i][j]);
                        for at in 0..columns {
                            *out.add(at) = if add { *out.add(at) + all[at] } else { all[at] };
                        }
                    } else if add {
                        L::store(out, L::mul_add(L::splat(1.0), L::load(out), sums[i][j]));
                    } else {
                        L::store(out, sums[i][j]);
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Small integers make every sum exact.
    #[test]
    fn all_instruction_sets_compute_all_shapes_of_tiles() {
        let integers =
            |count: usize| (0..count).map(|i| (i * i % 11) as f32 - 5.0).collect::<Vec<_>>();
        let (rows, columns, depth) = (11, 99, 109);
        let (left, w) = (integers(rows * depth), integers(depth * columns));
        #[cfg_attr(not(target_arch = "x86_64"), expect(unused_mut, reason = "no further sets"))]
        let mut sets: Vec<fn(Product<'_>, &[f32])> = vec![
            |product, w| product.run(w),
            // SAFETY: the slices below have the sizes of their matrices.
            |product, w| unsafe { product.blocks::<lanes::Portable, 1, f32>(w) },
        ];
        #[cfg(target_arch = "x86_64")]
        if crate::isa::has_features!("avx2", "fma") {
            // SAFETY: as above, and the CPU has the instructions.
            sets.push(|product, w| unsafe { product.blocks::<lanes::Avx2, 2, f32>(w) });
        }
        for (transposed, add) in [(false, true), (true, false)] {
            let weight =
                |k, column| w[if transposed { column * depth + k } else { k * columns + column }];
            let sum = |at: usize| {
                (0..depth)
                    .map(|k| left[at / columns * depth + k] * weight(k, at % columns))
                    .sum::<f32>()
            };
            let expected: Vec<f32> =
                (0..rows * columns).map(|at| sum(at) + f32::from(add)).collect();
            for run in &sets {
                let mut found = vec![1.0; rows * columns];
                let (out, left) = ((&mut found[..], columns), (&left[..], depth));
                run(Product { out, left, transposed, rows, columns, add }, &w);
                assert!(found == expected, "transposed: {transposed}");
            }
        }
    }
}
