//! The keys that a query attends to, apart from a mask, as in `kernels/sight.cuh`.

use std::ops::Range;

use super::{Cuda, require_tensor};
use crate::Result;
use crate::gpu::Arg;
use crate::ops::last_keys::{LastKeys, visible_keys};
use crate::tensor::DType;

/// The window of the kernels that stands for none. They compare it with signed distances.
const WINDOW_MAX: usize = i32::MAX as usize;

/// The window and the last keys of an operation.
#[derive(Clone, Copy)]
pub(super) struct Sight<'a> {
    /// Keys up to a query's own, which counts too.
    pub(super) window: Option<usize>,
    /// Without them attention is causal.
    pub(super) last: Option<&'a LastKeys>,
}

impl<'a> Sight<'a> {
    /// Returns the keys of the query in `row`, whose own key is `own`.
    pub(super) fn keys(self, row: usize, own: usize) -> Range<usize> {
        visible_keys(self.last, row, own, self.window)
    }

    /// Returns the fields of the kernels' `Sight` for this number of `rows` of queries.
    pub(super) fn arguments(self, cuda: &Cuda, rows: usize) -> Result<[Arg<'a>; 2]> {
        let window = Arg::size(self.window.map_or(WINDOW_MAX, |window| window.min(WINDOW_MAX)))?;
        let Some(last) = self.last else { return Ok([window, Arg::Absent]) };
        let table = last.on_gpu(&cuda.gpu)?;
        require_tensor(table, &[rows], &[DType::U32])?;
        Ok([window, Arg::In(table)])
    }
}
