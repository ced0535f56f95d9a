//! The inputs and outputs of a recurrence, of which each task uses some columns.

use parking_lot::{Mutex, MutexGuard};

use crate::ops::cpu_decode::lanes::{CACHE_LINE, prefetch};
use crate::tensor::Element;
use crate::tensor::slices::{downcast, upcast};

/// Distance at which rows are prefetched. The CPU's own prefetcher does not cross pages.
const ROWS_AHEAD: usize = 3;

/// Prefetches the columns of `part` in a later row, which need not exist.
fn prefetch_below<N>(part: &[N], width: usize) {
    let below = part.as_ptr().wrapping_add(ROWS_AHEAD * width).cast::<u8>();
    (0..size_of_val(part)).step_by(CACHE_LINE).for_each(|at| prefetch(below.wrapping_add(at)));
}

/// A matrix that tasks read.
#[derive(Clone, Copy)]
pub(super) struct Rows<'a, N> {
    elements: &'a [N],
    width: usize,
}

impl<'a, N: Element> Rows<'a, N> {
    pub(super) fn new(elements: &'a [N], width: usize) -> Self {
        Self { elements, width }
    }

    pub(super) fn at(&self, row: usize, column: usize) -> f32 {
        self.elements[row * self.width + column].upcast()
    }

    /// Fills `to` with the elements from `column` on.
    pub(super) fn read(&self, row: usize, column: usize, to: &mut [f32]) {
        let part = &self.elements[row * self.width + column..][..to.len()];
        prefetch_below(part, self.width);
        upcast(to, part);
    }
}

/// A matrix that tasks write. Locking a row costs little beside computing a part of it.
pub(super) struct SharedRows<'a, N>(Vec<Mutex<&'a mut [N]>>);

impl<'a, N: Element> SharedRows<'a, N> {
    pub(super) fn new(elements: &'a mut [N], width: usize) -> Self {
        Self(elements.chunks_exact_mut(width).map(Mutex::new).collect())
    }

    pub(super) fn row(&self, row: usize) -> MutexGuard<'_, &'a mut [N]> {
        self.0[row].lock()
    }

    /// Sets the elements from `column` on.
    pub(super) fn write(&self, row: usize, column: usize, from: &[f32]) {
        let mut row = self.row(row);
        prefetch_below(&row[column..][..from.len()], row.len());
        downcast(&mut row[column..][..from.len()], from);
    }
}
