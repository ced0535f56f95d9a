//! A tower between its forward and its backward pass, while the text model runs.

use fleetune_compute::ops::Backend;
use fleetune_compute::tensor::Tensor;

use crate::adapter::tower::TowerAdapter;
use crate::images::{ImageRows, PassImages, PlacedRows};
use crate::tower::TowerTape;
use crate::{EngineError, Result};

/// The tape of a tower, and the gradient of its rows so far.
pub(crate) struct LearningTower<'a> {
    tape: TowerTape<'a>,
    gradient: ImageRows,
    /// Views of `gradient`.
    placed: PlacedRows,
}

impl<'a> LearningTower<'a> {
    /// Takes the tape that gave `rows` for the distinct `images`.
    pub(crate) fn new(tape: TowerTape<'a>, images: &PassImages, rows: &ImageRows) -> Result<Self> {
        let deepstack = rows.deepstack.iter().map(Tensor::zeros_like).collect::<Result<_>>()?;
        let gradient = ImageRows { rows: rows.rows.zeros_like()?, deepstack };
        Ok(Self { tape, placed: images.placed(&gradient)?, gradient })
    }

    /// Takes the gradient of the output of a block of the text model, `[T, H]`.
    pub(crate) fn collect_after(&self, ops: &dyn Backend, block: usize, dx: &Tensor) -> Result<()> {
        self.placed.collect_after(ops, block, dx)
    }

    /// Takes the gradient of the text model's input, `[T, H]`, and adds to the gradients of `adapter`.
    pub(crate) fn backward(
        self,
        ops: &dyn Backend,
        adapter: &mut TowerAdapter,
        dx: &Tensor,
    ) -> Result<()> {
        let Self { tape, gradient, placed } = self;
        placed.collect_input(ops, dx)?;
        drop(placed);
        let untrained = || EngineError::internal("the tower has nothing to train");
        let done = tape.backward(adapter.trained_mut().ok_or_else(untrained)?, gradient);
        adapter.end_backward();
        done
    }
}
