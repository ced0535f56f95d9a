//! The rows of images, or their gradients, at the tokens that get them.

use std::ops::Range;

use fleetune_compute::ops::Backend;
use fleetune_compute::tensor::Tensor;

use super::rows::ImageRows;
use crate::Result;

/// Views of [`ImageRows`], each with its rows in a pass. Every `x` and `dx` is `[T, H]`.
#[derive(Debug, Default)]
pub(crate) struct PlacedRows(Vec<(Range<usize>, ImageRows)>);

fn rows_of(x: &Tensor, rows: &Range<usize>) -> Result<Tensor> {
    x.narrow(0, rows.start, rows.len())
}

impl PlacedRows {
    /// Gives `tokens` the rows of `all` from `first` on.
    pub(super) fn push(
        &mut self,
        tokens: Range<usize>,
        all: &ImageRows,
        first: usize,
    ) -> Result<()> {
        let view = |rows: &Tensor| rows.narrow(0, first, tokens.len());
        let deepstack = all.deepstack.iter().map(view).collect::<Result<_>>()?;
        let own = ImageRows { rows: view(&all.rows)?, deepstack };
        self.0.push((tokens, own));
        Ok(())
    }

    /// Replaces the scaled embeddings of image tokens.
    pub(crate) fn write_input(&self, x: &Tensor) -> Result<()> {
        self.0.iter().try_for_each(|(tokens, own)| rows_of(x, tokens)?.assign(&own.rows))
    }

    /// Adds the gradient of [`Self::write_input`] to these rows.
    pub(crate) fn collect_input(&self, ops: &dyn Backend, dx: &Tensor) -> Result<()> {
        self.0.iter().try_for_each(|(tokens, own)| ops.add(&own.rows, &rows_of(dx, tokens)?))
    }

    /// Adds the rows that follow `block` to its output, which `x` returns (DeepStack, arXiv 2406.04334).
    /// Most blocks have none.
    pub(crate) fn add_after(
        &self,
        ops: &dyn Backend,
        block: usize,
        mut x: impl FnMut() -> Result<Tensor>,
    ) -> Result<()> {
        self.after(block).try_for_each(|(tokens, own)| ops.add(&rows_of(&x()?, tokens)?, own))
    }

    /// Adds the gradient of [`Self::add_after`] to these rows.
    pub(crate) fn collect_after(&self, ops: &dyn Backend, block: usize, dx: &Tensor) -> Result<()> {
        self.after(block).try_for_each(|(tokens, own)| ops.add(own, &rows_of(dx, tokens)?))
    }

    fn after(&self, block: usize) -> impl Iterator<Item = (&Range<usize>, &Tensor)> {
        self.0.iter().filter_map(move |(tokens, own)| Some((tokens, own.deepstack.get(block)?)))
    }
}
