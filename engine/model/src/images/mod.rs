//! Images in a pass of the text model: the rows of their tokens, positions, and the keys that those
//! tokens see.

mod placed_rows;
mod positions;
mod rows;

use std::sync::Arc;

use fleetune_compute::ops::Backend;
use fleetune_compute::ops::two_way::TwoWayAttention;
use fleetune_compute::tensor::Tensor;
use fleetune_data::tokens::{ImageRun, Tokens};
use fleetune_images::model_image::ModelImage;
use fleetune_spec::model_spec::graph::AttentionOp;
use fleetune_spec::vision::ImageMask;

pub(crate) use self::placed_rows::PlacedRows;
pub(crate) use self::positions::rotary_of_axes;
pub(crate) use self::rows::{ImageRows, LatestRows};
use crate::{EngineError, Result};

/// Tokens of one sequence that a pass computes.
pub(crate) struct InputPart<'a> {
    /// The sequence's tokens before them.
    pub(crate) before: Tokens<&'a [u32]>,
    pub(crate) tokens: Tokens<&'a [u32]>,
    /// Tokens of the whole sequence so far, which select the frequencies of LongRoPE.
    pub(crate) length: usize,
}

/// The image tokens of a pass.
#[derive(Debug)]
pub(crate) struct PassImages {
    /// Runs among the rows of the pass, each with the index of its part.
    runs: Vec<(usize, ImageRun)>,
    /// Each image once, so that sequences with the same image share its pass of the tower.
    distinct: Vec<Arc<ModelImage>>,
    mask: ImageMask,
    /// Attention of the blocks in which an image's tokens see each other.
    two_way: Option<TwoWayAttention>,
}

impl PassImages {
    /// Finds the images of `parts`, of which there must be some.
    pub(crate) fn new(ops: &dyn Backend, mask: ImageMask, parts: &[InputPart<'_>]) -> Result<Self> {
        let (mut runs, mut distinct, mut first) = (Vec::new(), Vec::new(), 0);
        for (index, part) in parts.iter().enumerate() {
            for run in part.tokens.image_runs() {
                let tokens = first + run.tokens.start..first + run.tokens.end;
                runs.push((index, ImageRun { tokens, ..run.clone() }));
                if !distinct.contains(&run.image) {
                    distinct.push(run.image.clone());
                }
            }
            first += part.tokens.len();
        }
        let two_way = match mask {
            ImageMask::Causal => None,
            _ => Some(TwoWayAttention::new(ops, last_keys(parts)?)?),
        };
        Ok(Self { runs, distinct, mask, two_way })
    }

    /// Returns the attention of a block, unless it is causal.
    pub(crate) fn two_way(&self, op: &AttentionOp) -> Option<&TwoWayAttention> {
        if self.mask == ImageMask::SlidingBlocks && op.window.is_none() {
            return None;
        }
        self.two_way.as_ref()
    }

    /// Replaces the ids of image tokens among those of the pass by `padding`.
    pub(crate) fn pad(&self, ids: &mut [u32], padding: u32) {
        self.runs.iter().for_each(|(_, run)| ids[run.tokens.clone()].fill(padding));
    }

    /// Sets the rows of image tokens in a gradient `[T, H]` to 0, since their embeddings were replaced.
    pub(crate) fn clear_rows(&self, dx: &Tensor) -> Result<()> {
        self.runs.iter().try_for_each(|(_, run)| {
            let rows = dx.narrow(0, run.tokens.start, run.tokens.len())?;
            rows.assign(&rows.zeros_like()?)
        })
    }

    /// Returns each image once.
    pub(crate) fn distinct(&self) -> &[Arc<ModelImage>] {
        &self.distinct
    }

    /// Assigns the rows of [`Self::distinct`] to their tokens.
    pub(crate) fn placed(&self, all: &ImageRows) -> Result<PlacedRows> {
        self.placed_by(|_, image| {
            let before = self.distinct.iter().take_while(|other| ***other != *image);
            Ok((all, before.map(|other| other.layout().tokens()).sum()))
        })
    }

    /// Assigns rows to their tokens. `find` returns, for the index of a part and an image in it, rows
    /// that have those of the image, and the first of these.
    pub(crate) fn placed_by<'a>(
        &self,
        find: impl Fn(usize, &ModelImage) -> Result<(&'a ImageRows, usize)>,
    ) -> Result<PlacedRows> {
        let mut placed = PlacedRows::default();
        for (part, run) in &self.runs {
            let (rows, first) = find(*part, &run.image)?;
            placed.push(run.tokens.clone(), rows, first + run.first_row)?;
        }
        Ok(placed)
    }
}

/// Returns for each row the position of the last key that it sees, if the tokens of an image see each other.
fn last_keys(parts: &[InputPart<'_>]) -> Result<Vec<u32>> {
    let mut all = Vec::new();
    for InputPart { before, tokens, .. } in parts {
        let mut keys = Vec::from_iter((before.len() as u32..).take(tokens.len()));
        for run in tokens.image_runs() {
            if run.rows().end < run.image.layout().tokens() {
                return Err(EngineError::internal(
                    "a pass ends inside an image whose tokens see each other",
                ));
            }
            keys[run.tokens.clone()].fill((before.len() + run.tokens.end - 1) as u32);
        }
        all.extend(keys);
    }
    Ok(all)
}
