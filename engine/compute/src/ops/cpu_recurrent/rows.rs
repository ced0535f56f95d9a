//! The inputs and outputs of a recurrence, of which each task uses some columns.

use parking_lot::{Mutex, MutexGuard};

use crate::tensor::Element;
use crate::tensor::slices::{downcast, upcast};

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
        upcast(to, &self.elements[row * self.width + column..][..to.len()]);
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
        downcast(&mut self.row(row)[column..][..from.len()], from);
    }
}
