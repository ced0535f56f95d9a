//! Memory of a vision tower: its weights, its passes, and the rows that it gives the text model.
//!
//! ```text
//!   frozen:   view ─ view ─ … ─▶ rows ─ text forward
//!   trained:  all views ─▶ tape, rows and their gradient ─ text forward and backward ─▶ tower backward
//! ```

pub mod evaluation;
mod lora;
#[cfg(test)]
mod tests;

use std::cell::OnceCell;

use fleetune_shared::model_spec::graph::ValueId;
use fleetune_shared::model_spec::{ModuleRole, ModuleSpec};
use fleetune_shared::recipe::Quantization;
use fleetune_shared::vision::{GraphRef, TowerGraph, TowerKind, Vision};
use fleetune_shared::{
    ByteSize, DecodeLimits, Device, Estimate, ModelSpec, Recipe, SavedActivations,
};

pub(crate) use self::lora::TowerLora;
use crate::base_size::Base;
use crate::walk::{Pass, Walk};
use crate::{BF16, F32, serving};

/// Bytes for the file and the pixels of a photograph of 16 megapixels. A recipe does not tell the sizes
/// of its files.
const PHOTOGRAPH_BYTES: u64 = 128 << 20;
/// Bytes for each pixel of a resized image: three channels of a resize's input, first pass and output.
const RESIZED_PIXEL: u64 = 9;

/// Returns the bytes of a tower's weights and of its passes over images of at most `tokens` tokens in all.
/// They include what such images add to a decoding pass of `model`. `how` is the storage of that model.
/// Without one, a GPU computes in bf16.
#[must_use]
pub fn tower_inference_bytes(
    model: &ModelSpec,
    vision: &Vision,
    tokens: usize,
    how: Option<Quantization>,
    device: Device,
) -> ByteSize {
    let tower = Tower::frozen(vision, device, inference_number(how, device), tokens);
    let passes = tower.inference(tokens as u64)
        + tower.longer_pass(&Base::of(model), model.max_position_embeddings);
    ByteSize(tower.beside(Estimate::default()).total().0 + passes)
}

/// Returns the bytes per element of a tower beside a text model that is stored `how`.
fn inference_number(how: Option<Quantization>, device: Device) -> u64 {
    let is_bf16 = device == Device::Cuda && how.is_none_or(Quantization::computes_in_bf16);
    if is_bf16 { BF16 } else { F32 }
}

/// A tower on a device.
pub(crate) struct Tower {
    graph: TowerGraph,
    device: Device,
    /// Bytes per element of activations and matrices.
    number: u64,
    /// Most tokens of an image.
    image_tokens: u64,
    /// Most tokens of a view, which a frozen tower computes at a time.
    view_tokens: u64,
    /// Most tokens by which its images lengthen a decoding pass.
    extra_pass_tokens: u64,
    /// Pixels that become one token.
    token_pixels: u64,
    pub(crate) lora: TowerLora,
    /// Results of [`Self::in_step`] by [`SavedActivations`], since a search asks for many plans.
    steps: [OnceCell<StepBytes>; 3],
}

/// Bytes that images take during the phases of a training pass.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct StepBytes {
    /// Peak of the tower's forward pass.
    pub(crate) forward: u64,
    /// Held during the text model's forward pass.
    pub(crate) beside_forward: u64,
    /// Held during the text model's head and backward pass.
    pub(crate) beside_backward: u64,
    /// Peak of the tower's backward pass.
    pub(crate) backward: u64,
}

impl Tower {
    /// Describes a tower without an adapter, whose images have at most `tokens` each.
    fn frozen(vision: &Vision, device: Device, number: u64, tokens: usize) -> Self {
        let square = vision.tower.patch_size * vision.tower.merge;
        let image_tokens = vision.processor.tokens_max().min(tokens);
        let view_tokens = match vision.tower.kind {
            TowerKind::Idefics3 { image_size } => (image_size / square).pow(2).min(image_tokens),
            _ => image_tokens,
        };
        Self {
            graph: vision.tower.graph(),
            device,
            number,
            image_tokens: image_tokens as u64,
            view_tokens: view_tokens as u64,
            extra_pass_tokens: vision.tower.mask.extra_pass_tokens(image_tokens) as u64,
            token_pixels: (square * square) as u64,
            lora: TowerLora::default(),
            steps: Default::default(),
        }
    }

    /// Returns the tower of a run, if that has images.
    pub(crate) fn of_run(model: &ModelSpec, recipe: &Recipe, device: Device) -> Option<Self> {
        let number = if recipe.quantization.computes_in_bf16() { BF16 } else { F32 };
        let tower = Self::frozen(recipe.vision()?, device, number, recipe.data.max_length);
        Some(Self { lora: TowerLora::of(model, recipe, &tower.graph), ..tower })
    }

    pub(crate) fn trains(&self) -> bool {
        self.lora.parts.any()
    }

    /// Returns the bytes of the weights, which are never quantised. The host has the table of positions.
    pub(crate) fn weights(&self) -> u64 {
        let bytes = |module: &ModuleSpec| {
            let number = match (module.role, self.device) {
                (ModuleRole::Linear, _) => self.number,
                (ModuleRole::Table, Device::Cuda) => 0,
                _ => F32,
            };
            number * module.elements() + F32 * (module.parameters() - module.elements())
        };
        self.graph.modules().iter().map(bytes).sum()
    }

    /// Adds the weights to the memory of a text model, and on the CPU the decoding of one image.
    pub(crate) fn beside(&self, mut text: Estimate) -> Estimate {
        text.weights.0 += self.weights();
        if self.device == Device::Cpu {
            text.runtime.0 +=
                PHOTOGRAPH_BYTES + RESIZED_PIXEL * self.token_pixels * self.image_tokens;
        }
        text
    }

    fn pass(&self, tokens: u64) -> Pass<'_> {
        Pass {
            tunings: self.lora.tunings.clone(),
            has_magnitudes: self.lora.has_magnitudes,
            ..Pass::of_tower(&self.graph, self.device, self.number, tokens)
        }
    }

    /// Returns the bytes of the rows for `tokens` tokens of the text model, with those of a deepstack.
    fn rows(&self, tokens: u64) -> u64 {
        let graph = GraphRef::from(&self.graph);
        graph.outputs().map(|id| F32 * tokens * graph.values[id.0].width as u64).sum()
    }

    /// Returns the bytes of the patches of `tokens` tokens before they are ordered, if the device has them.
    fn plain_patches(&self, tokens: u64) -> u64 {
        let input = GraphRef::from(&self.graph).values[ValueId::INPUT.0];
        let values = tokens * (input.rows * input.width) as u64;
        if self.device == Device::Cpu { F32 * values } else { 0 }
    }

    /// Returns the peak while the rows of `tokens` image tokens are computed without a tape.
    pub(crate) fn inference(&self, tokens: u64) -> u64 {
        let pass = self.pass(self.view_tokens.min(tokens));
        let mut walk = Walk::beside_input(&pass);
        let blocks = (0..pass.graph.blocks.len()).map(|block| walk.forward(block, None).total());
        let view = blocks.max().unwrap_or(0) + lasting(&pass) + pass.widest();
        let image = self.plain_patches(self.image_tokens.min(tokens));
        let rows = self.rows(tokens);
        // The rows of all views are joined in a copy.
        rows + rows.max(view + image)
    }

    /// Returns the bytes of the tokens beyond `batch_tokens` in a decoding pass of the text model.
    fn longer_pass(&self, base: &Base<'_>, context_tokens: usize) -> u64 {
        match self.extra_pass_tokens {
            0 => 0,
            tokens => serving::decoding(base, self.device, tokens, context_tokens as u64),
        }
    }

    /// Returns the bytes beside a decoder of `base`. It holds the rows of the images that its present and
    /// its last pass reach into.
    pub(crate) fn decoding(&self, base: &Base<'_>, limits: &DecodeLimits) -> u64 {
        let reached = limits.batch_tokens as u64 + self.image_tokens.max(self.extra_pass_tokens);
        let held = (2 * reached).min((limits.sequences * limits.context_tokens) as u64);
        self.rows(held)
            + self.inference(self.image_tokens)
            + self.longer_pass(base, limits.context_tokens)
    }

    /// Returns the bytes in a training pass with `tokens` image tokens, which must be the same in all calls.
    /// A trained tower keeps `kept` of its blocks.
    pub(crate) fn in_step(&self, tokens: u64, kept: SavedActivations) -> StepBytes {
        *self.steps[kept as usize].get_or_init(|| match self.trains() {
            true => self.learning(tokens, kept),
            false => StepBytes {
                forward: self.inference(tokens),
                beside_forward: self.rows(tokens),
                ..StepBytes::default()
            },
        })
    }

    fn learning(&self, tokens: u64, kept: SavedActivations) -> StepBytes {
        let pass = Pass { has_dropout: self.lora.has_dropout, ..self.pass(tokens) };
        let wanted = self.graph.wanted(self.lora.parts, |id| pass.tunings[id.0].adapter.is_some());
        let lowest = pass.graph.lowest_block(&wanted);
        let blocks = pass.graph.blocks.len();
        let mut walk = Walk::beside_input(&pass);
        let mut forward = 0;
        for block in 0..blocks {
            forward = walk.forward(block, (block >= lowest).then_some(kept)).total().max(forward);
        }
        walk.reverse(wanted);
        let tape = walk.activations();
        let mut backward = 0;
        for block in (lowest..blocks).rev() {
            backward = walk.backward(block, kept).total().max(backward);
        }
        // On a GPU the kept tensors leave gaps, which later ones do not all fit into.
        let gaps = if self.device == Device::Cuda { pass.widest() } else { 0 };
        let lasting = lasting(&pass) + gaps;
        let rows = self.rows(tokens);
        StepBytes {
            // The list of all patches grows by doubling.
            forward: lasting + (forward + rows).max(2 * self.plain_patches(tokens)),
            beside_forward: lasting + tape + 2 * rows,
            beside_backward: lasting + tape + rows,
            backward: lasting + backward.max(tape + 2 * rows),
        }
    }
}

/// Returns the bytes of the patches and their angles, which exist during a whole pass.
fn lasting(pass: &Pass<'_>) -> u64 {
    pass.bytes(ValueId::INPUT) + pass.angles()
}
