//! Memory of a recipe under PyTorch, trained by transformers or TRL with PEFT and bitsandbytes.
//!
//! ```text
//!   forward ─▶ head ──────────▶ backward ────────────▶ step
//!              │ activations,   │ activations,         │ all gradients,
//!              │ logits         │ one recomputed block │ temporary tensors of
//!              │                │ and its gradients,   │ the optimizer
//!              │                │ dequantised weights  │
//! ```
//!
//! `max_memory_allocated` is the maximum of these phases. The driver reports more memory. PyTorch's
//! allocator caches the blocks of one phase, and tensors of another phase do not fit into them, so
//! head and backward pass add up. The CUDA context is included too.
//!
//! Every coefficient is a tensor that PyTorch allocates, named in the code. None is fitted.
//! `shared/estimate/tests/estimates/published.rs` compares the sum with published measurements.

mod activations;
mod base;
mod context;
mod conventions;
mod trainable;

use fleetune_shared::recipe::{CheckpointingLevel, Objective, Quantization};
use fleetune_shared::{ByteSize, Estimate, Recipe};

use super::EstimateInterval;
use crate::model_shape::SizingSpec;

pub use context::GpuClass;
pub use conventions::{Attention, TorchSetting};

/// Bytes of f32.
const F32: u128 = 4;
/// Bytes of bf16 and f16.
const HALF: u128 = 2;

/// Converts bytes to a size. Larger values become the maximum.
fn size(bytes: u128) -> ByteSize {
    ByteSize(u64::try_from(bytes).unwrap_or(u64::MAX))
}

/// PyTorch run to be estimated.
pub(super) struct TorchRun<'a> {
    shape: &'a SizingSpec,
    recipe: &'a Recipe,
    setting: &'a TorchSetting,
    /// Sequences in a training micro-batch.
    rows: u128,
    tokens: u128,
}

impl<'a> TorchRun<'a> {
    pub(super) fn new(
        shape: &'a SizingSpec,
        recipe: &'a Recipe,
        setting: &'a TorchSetting,
    ) -> Self {
        let rows =
            recipe.batching.micro_batch as u128 * recipe.objective.completions_per_row() as u128;
        Self { shape, recipe, setting, rows, tokens: rows * recipe.data.max_length as u128 }
    }

    /// Returns the estimate of the phase with the most memory, with its range.
    pub(super) fn interval(&self) -> EstimateInterval {
        let always = Estimate {
            weights: size(self.weights()),
            adapter: size(self.adapter()),
            optimizer: size(self.optimizer()),
            runtime: size(self.setting.family.bytes()),
            ..Estimate::default()
        };
        let accumulated = if self.recipe.batching.accumulation > 1 { self.gradients() } else { 0 };
        // The head and the backward pass add up, because neither fits into the blocks that the other freed.
        let passes = Estimate {
            activations: size(self.saved_activations()),
            logits: size(self.logits()),
            gradients: size(accumulated.max(self.head_gradient())),
            workspace: size(self.casts() + self.block_workspace() + self.dequantized_bytes()),
            ..always
        };
        let step = Estimate {
            gradients: size(self.gradients()),
            workspace: size(self.step_workspace()),
            ..always
        };
        let largest = if passes.total() > step.total() { passes } else { step };
        EstimateInterval::for_torch(largest)
    }

    /// Returns the bytes per activation element: two under autocast and if weights are in 16 bits.
    fn element_bytes(&self) -> u128 {
        let adapts_f32 =
            self.recipe.quantization == Quantization::Float32 && self.recipe.method.makes_adapter();
        if adapts_f32 { F32 } else { HALF }
    }

    /// Returns whether only each block's input is kept: `torch.utils.checkpoint` around a block,
    /// the only level in transformers.
    fn checkpoints(&self) -> bool {
        !matches!(
            self.recipe.gradient_checkpointing,
            CheckpointingLevel::None | CheckpointingLevel::Selective
        )
    }

    /// Returns the bytes of activations kept for the backward pass.
    fn saved_activations(&self) -> u128 {
        let blocks = u128::from(self.shape.num_hidden_layers);
        let boundary = self.element_bytes() * u128::from(self.shape.hidden_size);
        if self.checkpoints() {
            // Activations of the current block are part of the workspace of its backward pass.
            blocks * boundary * self.tokens
        } else {
            blocks * self.saved()
        }
    }

    /// Returns the bytes that the backward pass of one block adds: its recomputed activations, if
    /// any, and the gradients of the three widest tensors of the MLP.
    fn block_workspace(&self) -> u128 {
        let again = if self.checkpoints() { self.saved() } else { 0 };
        let wide = u128::from(self.shape.intermediate_size * self.shape.experts_used);
        again + self.tokens * self.element_bytes() * 3 * wide
    }

    /// Returns the bytes needed by the loss. Logits exist for all tokens at the same time: the
    /// output of the head in the compute dtype, and three tensors in the dtype of the loss. These
    /// are its input or log-softmax, the gradient of that, and the gradient of the logits. A reward
    /// model has one value per row.
    fn logits(&self) -> u128 {
        let vocab = match self.recipe.objective {
            Objective::Reward(_) => return self.rows * F32,
            _ => u128::from(self.shape.vocab_size),
        };
        let loss = match self.recipe.objective {
            Objective::Sft(_) => F32,
            // TRL computes log-probabilities of completions row by row in the dtype of the logits.
            _ => HALF,
        };
        // Logits of the reference, computed while the graph of the policy exists.
        let reference = match self.recipe.objective {
            Objective::Dpo(_) | Objective::Kto(_) => HALF,
            _ => 0,
        };
        self.tokens * vocab * (self.element_bytes() + 3 * loss + reference)
    }
}
