//! The micro-kernel of bf16 GEMMs: computes one tile of the result.
//!
//! Both factors store two neighbours along the summed dimension as one 32-bit pair. `TDPBF16PS`
//! ([`amx`]) and `VDPBF16PS` ([`dot`]) multiply such pairs and add the products in f32. Without
//! these instructions pairs are converted to f32 ([`fma512`], [`fma`]). A version in plain Rust
//! runs on any CPU. The fastest version the CPU supports is used.

#[cfg(all(target_arch = "x86_64", target_os = "linux"))]
mod amx;
#[cfg(target_arch = "x86_64")]
mod converted;
#[cfg(target_arch = "x86_64")]
mod dot;
#[cfg(target_arch = "x86_64")]
mod fma;
#[cfg(target_arch = "x86_64")]
mod fma512;

use std::cell::Cell;
use std::marker::PhantomData;

use half::bf16;

use crate::tensor::element::Element;
use crate::tensor::simd::simd_dispatch;

/// Rows of a tile.
pub(super) const ROWS: usize = 32;
/// f32 elements per register.
pub(super) const LANES: usize = 16;
/// Registers per row of a tile.
pub(super) const ROW_REGISTERS: usize = 3;
/// Columns of a tile, and of a panel of the right factor.
pub(super) const COLUMNS: usize = LANES * ROW_REGISTERS;

/// The sums of a tile; each row is aligned to a cache line.
#[repr(align(64))]
struct Sums([[f32; COLUMNS]; ROWS]);

/// Rows of a left factor, `stride` elements apart; `2 · pairs` elements of each are read.
#[derive(Clone, Copy)]
pub(super) struct LeftRows<'a> {
    pub(super) elements: &'a [bf16],
    pub(super) stride: usize,
    pub(super) pairs: usize,
}

/// One of the at most two matrix products whose sum is a tile.
struct Strip<'a> {
    left: LeftRows<'a>,
    /// The panel of the right factor. For every pair of a left row it has one pair per column of
    /// the tile, in whole registers.
    panel: &'a [bf16],
}

/// A matrix to which several tasks write, each to its own part.
pub(super) struct SharedOutput<'a, N> {
    elements: *mut N,
    rows: usize,
    columns: usize,
    lifetime: PhantomData<&'a mut [N]>,
}

#[expect(unsafe_code, reason = "equivalent to the slice it was created from")]
// SAFETY: equivalent to `&mut [N]`; callers of `part` guarantee that parts are disjoint.
unsafe impl<N: Send> Sync for SharedOutput<'_, N> {}

impl<'a, N> SharedOutput<'a, N> {
    /// Wraps `out`, a matrix with rows of `columns` elements.
    pub(super) fn of(out: &'a mut [N], columns: usize) -> Self {
        let rows = out.len() / columns.max(1);
        Self { elements: out.as_mut_ptr(), rows, columns, lifetime: PhantomData }
    }

    pub(super) fn columns(&self) -> usize {
        self.columns
    }

    /// Returns the part of `rows` rows from `row` on and `columns` columns from `column` on.
    ///
    /// # Safety
    /// No part that exists at the same time may overlap it.
    #[expect(unsafe_code, reason = "the borrow checker cannot prove that tiles are disjoint")]
    pub(super) unsafe fn part(
        &self,
        (row, rows): (usize, usize),
        (column, columns): (usize, usize),
        add: bool,
    ) -> Target<'a, N> {
        assert!(row + rows <= self.rows && column + columns <= self.columns);
        // SAFETY: within the slice, as asserted above.
        let first = unsafe { self.elements.add(row * self.columns + column) };
        Target { first, stride: self.columns, rows, columns, add, lifetime: PhantomData }
    }
}

/// The destination of a tile: `rows` rows, `stride` elements apart, for the first `columns` columns
/// of the tile.
pub(super) struct Target<'a, N> {
    first: *mut N,
    stride: usize,
    rows: usize,
    columns: usize,
    /// Whether the result is added to the existing values.
    add: bool,
    lifetime: PhantomData<&'a mut [N]>,
}

impl<'a, N> Target<'a, N> {
    /// Wraps `out` with as many rows as it contains.
    pub(super) fn of(out: &'a mut [N], stride: usize, columns: usize, add: bool) -> Self {
        assert!(columns <= stride);
        let rows = if out.len() < columns { 0 } else { (out.len() - columns) / stride + 1 };
        Self { first: out.as_mut_ptr(), stride, rows, columns, add, lifetime: PhantomData }
    }

    #[inline(always)]
    fn row(&mut self, row: usize) -> &mut [N] {
        assert!(row < self.rows);
        #[expect(unsafe_code, reason = "rows of a rectangle within a matrix")]
        // SAFETY: the constructor checked the size of the matrix, and no other reference covers
        // these elements.
        unsafe {
            std::slice::from_raw_parts_mut(self.first.add(row * self.stride), self.columns)
        }
    }
}

thread_local! {
    /// Whether this thread has a [`MicroKernel`].
    static IN_USE: Cell<bool> = const { Cell::new(false) };
}

/// The micro-kernel as one task uses it, on one thread. A thread has one at a time, because the AMX
/// tiles are configured for it. While it exists, the task must not run a parallel loop: rayon could
/// start another task on the same thread, which would then panic.
pub(super) struct MicroKernel<'a> {
    unit: Isa,
    rows: usize,
    lefts: [Option<LeftRows<'a>>; 2],
    /// Sums of the current tile; unspecified afterwards.
    sums: Sums,
    #[cfg(target_arch = "x86_64")]
    converted: converted::Converted,
    /// Makes the type `!Send`: AMX is configured per thread.
    not_send: PhantomData<*const ()>,
}

/// The instructions that multiply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Isa {
    #[cfg(all(target_arch = "x86_64", target_os = "linux"))]
    Amx,
    #[cfg(target_arch = "x86_64")]
    Dot,
    #[cfg(target_arch = "x86_64")]
    Fma512,
    #[cfg(target_arch = "x86_64")]
    Fma,
    Scalar,
}

impl Isa {
    /// Returns the fastest unit the CPU supports.
    fn best() -> Self {
        #[cfg(all(target_arch = "x86_64", target_os = "linux"))]
        if amx::is_supported() {
            return Self::Amx;
        }
        #[cfg(target_arch = "x86_64")]
        if dot::is_supported() && dot::fast() {
            return Self::Dot;
        }
        #[cfg(target_arch = "x86_64")]
        if fma512::is_supported() {
            return Self::Fma512;
        }
        #[cfg(target_arch = "x86_64")]
        if fma::is_supported() {
            return Self::Fma;
        }
        Self::Scalar
    }

    /// Returns the block height of the units that need the left factor in f32.
    #[cfg(target_arch = "x86_64")]
    fn height(self) -> Option<converted::Height> {
        match self {
            Self::Fma512 => Some(fma512::height),
            Self::Fma => Some(fma::height),
            _ => None,
        }
    }
}

/// Returns how many elements along the summed dimension one instruction processes. Padding with
/// zeros to a multiple of it costs less than a remainder.
pub(super) fn depth_step() -> usize {
    match Isa::best() {
        #[cfg(all(target_arch = "x86_64", target_os = "linux"))]
        Isa::Amx => amx::TILE_DEPTH,
        _ => 2,
    }
}

/// Returns whether AMX tiles exist and may be used.
pub(super) fn has_amx() -> bool {
    #[cfg(all(target_arch = "x86_64", target_os = "linux"))]
    {
        amx::is_supported()
    }
    #[cfg(not(all(target_arch = "x86_64", target_os = "linux")))]
    {
        false
    }
}

impl<'a> MicroKernel<'a> {
    #[inline(always)]
    pub(super) fn begin() -> Self {
        Self::with(Isa::best())
    }

    /// Creates the state for `unit`. Inlined, so that the sums are in the stack frame of the
    /// caller.
    #[inline(always)]
    fn with(unit: Isa) -> Self {
        assert!(!IN_USE.replace(true), "two micro-kernels on one thread");
        #[cfg(all(target_arch = "x86_64", target_os = "linux"))]
        if unit == Isa::Amx {
            #[expect(unsafe_code, reason = "instructions that not every machine has")]
            // SAFETY: `unit` is one that this CPU has.
            unsafe {
                amx::configure_tiles();
            }
        }
        Self {
            unit,
            rows: 0,
            lefts: [None; 2],
            sums: Sums([[0.0; COLUMNS]; ROWS]),
            #[cfg(target_arch = "x86_64")]
            converted: converted::Converted::reuse(),
            not_send: PhantomData,
        }
    }

    /// Sets `rows` rows, at most [`ROWS`], of one or two left factors for the tiles that follow.
    pub(super) fn load_rows(&mut self, rows: usize, lefts: [Option<LeftRows<'a>>; 2]) {
        assert!((1..=ROWS).contains(&rows));
        let holds =
            |left: &LeftRows<'_>| left.elements.len() >= (rows - 1) * left.stride + 2 * left.pairs;
        assert!(lefts.iter().flatten().all(holds));
        (self.rows, self.lefts) = (rows, lefts);
        #[cfg(target_arch = "x86_64")]
        if let Some(height) = self.unit.height() {
            #[expect(unsafe_code, reason = "instructions that not every machine has")]
            // SAFETY: the CPU has the instructions of its unit, which include those.
            unsafe {
                self.converted.load_rows(rows, lefts.iter().flatten(), height);
            }
        }
    }

    /// Computes the sum of their products with `panels`, which are `filled` columns wide.
    pub(super) fn tile<N: Element>(
        &mut self,
        filled: usize,
        panels: [&[bf16]; 2],
        target: &mut Target<'_, N>,
    ) {
        let (rows, registers) = (self.rows, filled / LANES);
        assert!((1..=ROW_REGISTERS).contains(&registers) && target.columns <= filled);
        assert!(rows <= target.rows);
        const NONE: LeftRows<'_> = LeftRows { elements: &[], stride: 0, pairs: 0 };
        let [first, second] = self.lefts;
        // No closure here: it would be a function call in every tile.
        let strips = [
            Strip { left: first.unwrap_or(NONE), panel: panels[0] },
            Strip { left: second.unwrap_or(NONE), panel: panels[1] },
        ];
        for strip in &strips {
            assert!(strip.panel.len() >= 2 * strip.left.pairs * filled);
        }
        let strips = &strips[..if second.is_some() { 2 } else { 1 }];
        let sums = &mut self.sums;
        #[expect(unsafe_code, reason = "instructions that not every machine has")]
        #[cfg_attr(
            not(target_arch = "x86_64"),
            expect(unused_unsafe, reason = "only the reference")
        )]
        // SAFETY: the CPU has the instructions of its unit, `with` configured the AMX tiles, and the
        // assertions above cover rows and registers.
        unsafe {
            match self.unit {
                #[cfg(all(target_arch = "x86_64", target_os = "linux"))]
                Isa::Amx => amx::sums(rows, registers, strips, sums),
                #[cfg(target_arch = "x86_64")]
                Isa::Dot => dot::sums(rows, registers, strips, sums),
                #[cfg(target_arch = "x86_64")]
                Isa::Fma512 => fma512::sums(rows, registers, strips, sums, &self.converted),
                #[cfg(target_arch = "x86_64")]
                Isa::Fma => fma::sums(rows, registers, strips, sums, &self.converted),
                Isa::Scalar => reference(rows, registers, strips, sums),
            }
        }
        write(rows, &self.sums, target);
    }
}

impl Drop for MicroKernel<'_> {
    fn drop(&mut self) {
        #[cfg(all(target_arch = "x86_64", target_os = "linux"))]
        if self.unit == Isa::Amx {
            #[expect(unsafe_code, reason = "instructions that not every machine has")]
            // SAFETY: as in `with`.
            unsafe {
                amx::release_tiles();
            }
        }
        IN_USE.set(false);
        #[cfg(target_arch = "x86_64")]
        self.converted.recycle();
    }
}

simd_dispatch! {
    fn write[N: Element](rows: usize, sums: &Sums, target: &mut Target<'_, N>) {
        let add = target.add;
        for (row, sums) in sums.0[..rows].iter().enumerate() {
            let out = target.row(row).iter_mut().zip(sums);
            if add {
                out.for_each(|(out, sum)| *out = N::downcast(out.upcast() + sum));
            } else {
                out.for_each(|(out, sum)| *out = N::downcast(*sum));
            }
        }
    }
}

simd_dispatch! {
    /// Portable version, the reference for the others.
    fn reference(
        rows: usize,
        registers: usize,
        strips: &[Strip<'_>],
        sums: &mut Sums,
    ) {
        let width = registers * LANES;
        sums.0[..rows].iter_mut().for_each(|row| row.fill(0.0));
        for strip in strips {
            let Strip { left: LeftRows { elements, stride, pairs }, panel } = *strip;
            for (pair, panel) in panel.chunks_exact(2 * width).take(pairs).enumerate() {
                for (row, sums) in sums.0[..rows].iter_mut().enumerate() {
                    let left = &elements[row * stride + 2 * pair..][..2];
                    let (a, b) = (left[0].upcast(), left[1].upcast());
                    for (sum, right) in sums[..width].iter_mut().zip(panel.as_chunks::<2>().0) {
                        *sum += a * right[0].upcast() + b * right[1].upcast();
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn elements(count: usize, phase: f32) -> Vec<bf16> {
        (0..count).map(|i| bf16::downcast((i as f32 * 0.37 + phase).sin())).collect()
    }

    fn units() -> Vec<Isa> {
        #[cfg_attr(not(target_arch = "x86_64"), expect(unused_mut, reason = "no further sets"))]
        let mut units = vec![Isa::Scalar];
        #[cfg(target_arch = "x86_64")]
        if dot::is_supported() {
            units.push(Isa::Dot);
        }
        #[cfg(target_arch = "x86_64")]
        if fma512::is_supported() {
            units.push(Isa::Fma512);
        }
        #[cfg(target_arch = "x86_64")]
        if fma::is_supported() {
            units.push(Isa::Fma);
        }
        #[cfg(all(target_arch = "x86_64", target_os = "linux"))]
        if amx::is_supported() {
            units.push(Isa::Amx);
        }
        units
    }

    /// Returns `left · right` in f64; the right factor is a panel of `width` columns.
    fn product(left: LeftRows<'_>, panel: &[bf16], rows: usize, width: usize) -> Vec<f64> {
        let mut sums = vec![0.0; rows * width];
        for row in 0..rows {
            for depth in 0..2 * left.pairs {
                let number = f64::from(left.elements[row * left.stride + depth]);
                for column in 0..width {
                    let at = (depth / 2 * width + column) * 2 + depth % 2;
                    sums[row * width + column] += number * f64::from(panel[at]);
                }
            }
        }
        sums
    }

    #[test]
    #[ignore = "slow"]
    fn every_unit_multiplies() {
        let depths = [(1, 9), (40, 4), (16, 8), (145, 17), (288, 1), (300, 130)];
        let sizes = [(32, 3), (31, 3), (17, 2), (16, 3), (3, 1), (32, 1), (1, 2), (32, 2)];
        for (rows, registers) in sizes {
            for (pairs, more) in depths {
                let (stride, width) = (2 * pairs + 10, registers * LANES);
                let left = elements(rows * (stride + 2 * more) + 100, 0.0);
                let panels = [elements(2 * width * pairs, 1.0), elements(2 * width * more, 2.0)];
                let lefts = [
                    LeftRows { elements: &left, stride, pairs },
                    LeftRows { elements: &left[3..], stride: 2 * more - 1, pairs: more },
                ];
                let each = [0, 1].map(|i| product(lefts[i], &panels[i], rows, width));
                for unit in units() {
                    let mut work = MicroKernel::with(unit);
                    // The second pass omits the second factor.
                    for count in [2, 1] {
                        work.load_rows(rows, [Some(lefts[0]), (count == 2).then_some(lefts[1])]);
                        // Only the requested columns are written, and existing values are added.
                        let columns = width - 3;
                        let mut out = vec![1.0f32; rows * 60];
                        let mut target = Target::of(&mut out, 60, columns, true);
                        work.tile(width, [&panels[0], &panels[1]], &mut target);
                        for (at, found) in out.iter().enumerate() {
                            let (row, column) = (at / 60, at % 60);
                            let at = row * width + column.min(width - 1);
                            let product: f64 =
                                each[..count].iter().map(|product| product[at]).sum();
                            let expected =
                                if column < columns { 1.0 + product as f32 } else { 1.0 };
                            let far = (found - expected).abs();
                            assert!(
                                far < 2e-4,
                                "{unit:?} {rows} {registers} {pairs}: {found} {expected}"
                            );
                        }
                    }
                }
            }
        }
    }
}
