//! The input of the first block. Tokens enter every pass here, in training and in decoding.

use std::sync::Arc;

use fleetune_compute::ops::{Frequencies, Rotary};
use fleetune_compute::tensor::Tensor;
use fleetune_images::model_image::ModelImage;
use fleetune_spec::model_spec::Rope;

use crate::adapter::tower::TowerAdapter;
use crate::context::Input;
use crate::decoder::scaled;
use crate::images::{ImageRows, InputPart, PassImages, rotary_of_axes};
use crate::{Model, Result};

impl Model {
    /// Returns the input for `parts`. `embed` looks ids up in the table of embeddings, as the adapters of
    /// the pass change it.
    pub(crate) fn input(
        &self,
        parts: &[InputPart<'_>],
        embed: impl FnOnce(&[u32]) -> Result<Tensor>,
    ) -> Result<Input> {
        let has_images = parts.iter().any(|part| !part.tokens.image_runs().is_empty());
        let follows_images = parts.iter().any(|part| !part.before.image_runs().is_empty());
        let vision = (has_images || follows_images).then(|| self.vision()).transpose()?;
        let rotary = |(frequencies, rope): (&Frequencies, &Rope)| {
            if let Some(axes) = vision.and_then(|vision| vision.axes) {
                return rotary_of_axes(frequencies, axes, parts);
            }
            let first_of_groups = parts.iter().flat_map(|part| {
                (part.before.len()..).take(part.tokens.len()).map(move |position| {
                    let first = position - position % rope.group_tokens;
                    (first..first + 1, part.length)
                })
            });
            Rotary::of_parts(frequencies, first_of_groups)
        };
        let rotaries = self.frequencies.iter().zip(&self.graph.ropes).map(rotary).collect();
        let images = match vision {
            Some(vision) if has_images => Some(PassImages::new(&*self.ops, vision.mask, parts)?),
            _ => None,
        };
        let ids = Vec::from_iter(parts.iter().flat_map(|part| part.tokens.ids()).copied());
        Ok(Input { x: scaled(embed(&ids)?, self.spec.embedding_scale())?, rotaries, images })
    }

    /// Returns the rows that the tower with `adapter` gives for `images`, without keeping anything for a
    /// backward pass.
    pub(crate) fn image_rows(
        &self,
        adapter: Option<&TowerAdapter>,
        images: &[Arc<ModelImage>],
    ) -> Result<ImageRows> {
        let (ops, tower) = (&*self.ops, self.tower()?);
        tower.rows(ops, tower.weights(ops, adapter)?, images)
    }
}
