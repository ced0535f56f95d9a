//! Decoder block: attention, then the MLP, each with a residual connection. `ModelSpec` defines
//! its norms, biases, windows and soft caps, so the same code serves Llama, Mistral, Qwen, Gemma
//! and Phi.

use std::ops::Range;

use fleetune_compute::ops::KvBlocks;
use fleetune_compute::tensor::Tensor;
use fleetune_shared::progress;

use crate::Result;
use crate::batch::DecodeContext;
use crate::context::ForwardContext;
use crate::layers::attention::{Attention, AttentionSaved};
use crate::layers::mlp::{Mlp, MlpSaved};
use crate::parameters::{Parameters, Weights};

#[derive(Debug)]
pub(crate) struct Block {
    pub(crate) attention: Attention,
    pub(crate) mlp: Mlp,
    /// Numbers of its modules.
    pub(crate) modules: Range<usize>,
}

/// Tensors of a block kept for its backward pass.
#[derive(Debug)]
pub(crate) struct Saved {
    attention: AttentionSaved,
    mlp: MlpSaved,
}

impl Saved {
    /// Frees gate and up, which the backward pass can recompute.
    pub(crate) fn drop_gate_up(&mut self) {
        self.mlp.drop_gate_up();
    }
}

impl Block {
    /// Computes `[T, H]` from `[T, H]` and returns the tensors needed by the backward pass.
    pub(crate) fn forward(
        &self,
        pass: &ForwardContext<'_>,
        weights: Weights<'_>,
        x: Tensor,
    ) -> Result<(Tensor, Saved)> {
        let (middle, attention) = self.attention.forward(pass, weights, x)?;
        let (y, mlp) = self.mlp.forward(pass, weights, middle)?;
        progress::advance();
        Ok((y, Saved { attention, mlp }))
    }

    /// Advances the residual stream `x` (`[T, H]`) in place, for rows with different adapters.
    pub(crate) fn decode(
        &self,
        pass: &DecodeContext<'_>,
        x: &Tensor,
        cache: &KvBlocks,
    ) -> Result<()> {
        self.attention.decode(pass, x, cache)?;
        self.mlp.decode(pass, x)?;
        progress::advance();
        Ok(())
    }

    /// Computes the gradient of the input from `dy` (`[T, H]`) if `want_dx` is set, and adds to the
    /// gradients of trainable parameters. Stops at the lowest operation whose gradient is needed.
    pub(crate) fn backward(
        &self,
        pass: &ForwardContext<'_>,
        parameters: &mut Parameters,
        dy: Tensor,
        saved: Saved,
        want_dx: bool,
    ) -> Result<Option<Tensor>> {
        let want_middle = want_dx || self.attention.trained(parameters);
        let dx = match self.mlp.backward(pass, parameters, dy, saved.mlp, want_middle)? {
            None => None,
            Some(dmiddle) => {
                self.attention.backward(pass, parameters, dmiddle, saved.attention, want_dx)?
            }
        };
        progress::advance();
        Ok(dx)
    }

    /// Returns whether any parameter is trainable.
    pub(crate) fn trained(&self, parameters: &Parameters) -> bool {
        self.attention.trained(parameters) || self.mlp.trained(parameters)
    }
}
