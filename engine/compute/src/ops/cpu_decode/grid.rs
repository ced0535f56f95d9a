//! Rows in memory that the tasks of a region share.

use std::marker::PhantomData;

/// A matrix of f32 of which each task writes another part.
#[derive(Clone, Copy)]
pub(super) struct Grid<'a> {
    start: *mut f32,
    /// Distance between rows, in elements.
    stride: usize,
    elements: PhantomData<&'a mut [f32]>,
}

// SAFETY: writing through a grid is unsafe, and needs a part that no other thread uses.
unsafe impl Sync for Grid<'_> {}

impl<'a> Grid<'a> {
    pub(super) fn new(elements: &'a mut [f32], stride: usize) -> Self {
        Self { start: elements.as_mut_ptr(), stride, elements: PhantomData }
    }

    /// Returns the address of an element.
    #[inline(always)]
    pub(super) fn at(self, row: usize, column: usize) -> *mut f32 {
        self.start.wrapping_add(row * self.stride + column)
    }

    /// Returns the part that starts at an element.
    #[inline(always)]
    pub(super) fn part(self, row: usize, column: usize) -> Self {
        Self { start: self.at(row, column), ..self }
    }

    /// Returns `count` elements from an element on.
    ///
    /// # Safety
    /// They must be in the matrix, and nothing else may use them while the slice exists.
    #[inline(always)]
    pub(super) unsafe fn slice(self, row: usize, column: usize, count: usize) -> &'a mut [f32] {
        // SAFETY: guaranteed by the caller.
        unsafe { std::slice::from_raw_parts_mut(self.at(row, column), count) }
    }
}
