//! The passes of a vision tower, on the text model's [`Tape`].
//!
//! ```text
//!   images ─ patches, in the tower's order ─ Tape ─ rows, in the text's order ─▶ ImageRows
//! ```

#[cfg(test)]
mod tests;

use std::sync::Arc;

use fleetune_compute::ops::Backend;
use fleetune_compute::tensor::Tensor;
use fleetune_images::model_image::ModelImage;
use fleetune_spec::SavedActivations;
use fleetune_spec::vision::{Size, TowerParts};

use crate::context::ForwardContext;
pub(crate) use crate::frozen_tower::Tower;
use crate::graph::tape::Tape;
use crate::images::ImageRows;
use crate::noise::DropoutState;
use crate::parameters::{Parameters, Weights};
use crate::patches::{Order, Patches};
use crate::{EngineError, Result};

impl Tower {
    /// Computes the rows of at least one image. Activations exist for one view at a time, so the rows of
    /// an image do not depend on the others.
    ///
    /// # Errors
    /// If an image cannot be decoded or does not fit the tower, or the device fails.
    pub(crate) fn rows(
        &self,
        ops: &dyn Backend,
        weights: Weights<'_>,
        images: &[Arc<ModelImage>],
    ) -> Result<ImageRows> {
        let mut views = Vec::new();
        for image in images {
            let (grids, values) = self.patches_of(image)?;
            let mut rest = values.as_slice();
            for grid in grids {
                let (own, later) = rest.split_at(grid.area() * self.spec.patch_values());
                let pass = TowerPass::of_views(self, ops, &[grid], own, None)?;
                views.push(pass.run(weights, |_| None)?.0);
                rest = later;
            }
        }
        let rows = Tensor::cat(&Vec::from_iter(views.iter().map(|view| &view.rows)), 0)?;
        let deepstack = (0..views[0].deepstack.len()).map(|level| {
            Tensor::cat(&Vec::from_iter(views.iter().map(|view| &view.deepstack[level])), 0)
        });
        Ok(ImageRows { rows, deepstack: deepstack.collect::<Result<_>>()? })
    }

    /// Returns the grid of patches of each view of `image`, and the values of all in plain order.
    fn patches_of(&self, image: &ModelImage) -> Result<(Vec<Size>, Vec<f32>)> {
        let (layout, spec) = (image.layout(), &self.spec);
        let values = image.patches().map_err(EngineError::input)?;
        let patches = layout.tokens() * spec.merge * spec.merge;
        if layout.patches() != patches || values.len() != patches * spec.patch_values() {
            return Err(EngineError::input(format!(
                "an image has patches of {} pixels with {} along a token's side, but the vision tower \
                 expects {} and {}; use the model's own processor files",
                layout.patch_size, layout.merge, spec.patch_size, spec.merge
            )));
        }
        Ok((layout.views.iter().map(|view| layout.patch_grid(view)).collect(), values))
    }
}

/// Views that go through a tower together.
pub(crate) struct TowerPass<'a> {
    tower: &'a Tower,
    context: ForwardContext<'a>,
    /// f32 `[patches, patch_values]`, in the tower's order.
    input: Tensor,
    /// Number in the text's order of each token in the tower's.
    tokens: Vec<u32>,
}

impl<'a> TowerPass<'a> {
    /// Prepares the training pass over the images of the text model's pass, if it has any and `tower`
    /// is given.
    ///
    /// # Errors
    /// As [`Tower::rows`].
    pub(crate) fn before(
        text: &ForwardContext<'a>,
        tower: Option<&'a Tower>,
    ) -> Result<Option<Self>> {
        let (Some(tower), Some(images)) = (tower, &text.images) else { return Ok(None) };
        Self::new(tower, text.ops, images.distinct(), text.noise).map(Some)
    }

    /// Prepares a training pass over at least one image. `noise` is that of the text model's pass.
    ///
    /// # Errors
    /// As [`Tower::rows`].
    pub(crate) fn new(
        tower: &'a Tower,
        ops: &'a dyn Backend,
        images: &[Arc<ModelImage>],
        noise: Option<DropoutState>,
    ) -> Result<Self> {
        let (mut grids, mut values) = (Vec::new(), Vec::new());
        for image in images {
            let (own_grids, own_values) = tower.patches_of(image)?;
            grids.extend(own_grids);
            values.extend(own_values);
        }
        Self::of_views(tower, ops, &grids, &values, noise)
    }

    /// Prepares views with these `grids` of patches, whose `values` are in plain order.
    fn of_views(
        tower: &'a Tower,
        ops: &'a dyn Backend,
        grids: &[Size],
        values: &[f32],
        noise: Option<DropoutState>,
    ) -> Result<Self> {
        let (graph, width) = (&tower.graph, tower.spec.patch_values());
        let order = Order::new(grids, tower.spec.merge, graph.window);
        let mut input = Vec::with_capacity(values.len());
        for patch in &order.patches {
            input.extend_from_slice(&values[patch * width..][..width]);
        }
        if graph.centers_pixels {
            input.iter_mut().for_each(|x| *x = 2.0 * (*x - 0.5));
        }
        let input = Tensor::from_vec(input, (order.patches.len(), width), &ops.device())?;
        let context = ForwardContext::of_tower(ops, graph, Patches::new(ops, &order)?, noise);
        Ok(Self { tower, context, input, tokens: order.tokens })
    }

    /// Computes the rows, and keeps `kept` of each block that the gradients of `parts` go through.
    pub(crate) fn forward(
        &'a self,
        parameters: &Parameters,
        parts: TowerParts,
        kept: SavedActivations,
    ) -> Result<(ImageRows, TowerTape<'a>)> {
        let wanted = self.tower.graph.wanted(parts, |id| parameters.trained(id));
        let lowest = self.context.graph.lowest_block(&wanted);
        let (rows, tape) =
            self.run(parameters.weights(), |block| (block >= lowest).then_some(kept))?;
        Ok((rows, TowerTape { pass: self, tape, wanted, kept }))
    }

    /// Computes all blocks; `kept` says what each keeps.
    fn run(
        &'a self,
        weights: Weights<'_>,
        kept: impl Fn(usize) -> Option<SavedActivations>,
    ) -> Result<(ImageRows, Tape<'a>)> {
        let mut tape = Tape::new(&self.context, self.input.clone());
        for block in 0..self.context.graph.blocks.len() {
            tape.forward(weights, block, kept(block), &mut |_, _| Ok(()))?;
        }
        let mut sources = vec![0_u32; self.tokens.len()];
        for (row, token) in self.tokens.iter().enumerate() {
            sources[*token as usize] = row as u32;
        }
        let rows = ImageRows { rows: tape.output()?, deepstack: tape.further_outputs()? };
        Ok((rows.gathered(self.context.ops, &sources)?, tape))
    }
}

/// Tensors between the forward and the backward half of a [`TowerPass`].
pub(crate) struct TowerTape<'a> {
    pass: &'a TowerPass<'a>,
    tape: Tape<'a>,
    wanted: Vec<bool>,
    kept: SavedActivations,
}

impl TowerTape<'_> {
    /// Adds to the gradients of trainable parameters, given the `gradient` of the rows.
    pub(crate) fn backward(self, parameters: &mut Parameters, gradient: ImageRows) -> Result<()> {
        let Self { pass, tape, wanted, kept } = self;
        let graph = pass.context.graph;
        let ImageRows { rows, deepstack } = gradient.gathered(pass.context.ops, &pass.tokens)?;
        drop(gradient);
        let lowest = graph.lowest_block(&wanted);
        let mut tape = tape.reverse(wanted, rows, None)?;
        tape.add_further_gradients(deepstack)?;
        (lowest..graph.blocks.len())
            .rev()
            .try_for_each(|block| tape.backward(parameters, block, kept))
    }
}
