//! Decoder block: attention, then the MLP, each with a residual connection. `ModelSpec` defines
//! its norms, biases, windows and soft caps, so the same code serves Llama, Mistral, Qwen, Gemma
//! and Phi.

use fleetune_compute::tensor::Tensor;
use fleetune_shared::progress;

use crate::Result;
use crate::context::ForwardContext;
use crate::layers::attention::{Attention, AttentionSaved};
use crate::layers::cache::KvCache;
use crate::layers::linear::Linear;
use crate::layers::mlp::{Mlp, MlpSaved};
use crate::layers::norm::Norm;
use crate::trainable::{Parameter, Trainable};

#[derive(Debug)]
pub(crate) struct Block {
    pub(crate) attention: Attention,
    pub(crate) mlp: Mlp,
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
    /// Computes `[T, H]` from `[T, H]` and returns the tensors needed by the backward pass. With a
    /// cache, the keys and values of `x` are appended to those of earlier tokens; `index` is the
    /// number of this block in the cache.
    pub(crate) fn forward(
        &self,
        pass: &ForwardContext<'_>,
        x: Tensor,
        cache: Option<(usize, &mut KvCache)>,
    ) -> Result<(Tensor, Saved)> {
        let (middle, attention) = self.attention.forward(pass, x, cache)?;
        let (y, mlp) = self.mlp.forward(pass, middle)?;
        progress::advance();
        Ok((y, Saved { attention, mlp }))
    }

    /// Computes the gradient of the input from `dy` (`[T, H]`) if `want_dx` is set, and adds to the
    /// gradients of trainable parameters. Stops at the lowest operation whose gradient is needed.
    pub(crate) fn backward(
        &mut self,
        pass: &ForwardContext<'_>,
        dy: Tensor,
        saved: Saved,
        want_dx: bool,
    ) -> Result<Option<Tensor>> {
        let want_middle = want_dx || self.attention.trained();
        let dx = match self.mlp.backward(pass, dy, saved.mlp, want_middle)? {
            None => None,
            Some(dmiddle) => self.attention.backward(pass, dmiddle, saved.attention, want_dx)?,
        };
        progress::advance();
        Ok(dx)
    }

    /// Returns whether any parameter is trainable.
    pub(crate) fn trained(&self) -> bool {
        self.attention.trained() || self.mlp.trained()
    }

    /// Iterates over the linear layers in the order of `ModelSpec::linears`.
    pub(crate) fn linears(&self) -> impl Iterator<Item = &Linear> {
        let Self { attention, mlp } = self;
        attention
            .qkv
            .linears
            .iter()
            .chain([&attention.o])
            .chain(&mlp.gate_up.linears)
            .chain([&mlp.down])
    }

    /// Iterates mutably over [`Self::linears`].
    pub(crate) fn linears_mut(&mut self) -> impl Iterator<Item = &mut Linear> {
        self.parts_mut().1
    }

    /// Iterates over the norms in the order of `ModelSpec::block_norms`.
    fn norms(&self) -> impl Iterator<Item = &Norm> {
        let Self { attention, mlp } = self;
        let ends = [&attention.norm].into_iter().chain(&attention.out_norm.0);
        let middle = [&mlp.norm].into_iter().chain(&mlp.out_norm.0);
        ends.chain(middle).chain(attention.head_norms.iter().flatten())
    }

    /// Returns mutable iterators over the norms and the linear layers.
    fn parts_mut(
        &mut self,
    ) -> (impl Iterator<Item = &mut Norm>, impl Iterator<Item = &mut Linear>) {
        let Attention { norm, qkv, head_norms, o, out_norm, .. } = &mut self.attention;
        let mlp = &mut self.mlp;
        let norms = [norm].into_iter().chain(&mut out_norm.0);
        let norms = norms.chain([&mut mlp.norm]).chain(&mut mlp.out_norm.0);
        let norms = norms.chain(head_norms.iter_mut().flatten());
        let linears = qkv.linears.iter_mut().chain([o]);
        (norms, linears.chain(&mut mlp.gate_up.linears).chain([&mut mlp.down]))
    }

    /// Iterates over all tensors of the base in a fixed order.
    pub(crate) fn parameters(&self) -> impl Iterator<Item = &Parameter> {
        let linears = self.linears().flat_map(|l| std::iter::once(&l.weight).chain(&l.bias));
        self.norms().map(|norm| &norm.weight).chain(linears)
    }

    /// Iterates mutably over [`Self::parameters`].
    pub(crate) fn parameters_mut(&mut self) -> impl Iterator<Item = &mut Parameter> {
        let (norms, linears) = self.parts_mut();
        let linears = linears.flat_map(|l| std::iter::once(&mut l.weight).chain(&mut l.bias));
        norms.map(|norm| &mut norm.weight).chain(linears)
    }

    /// Iterates over the trainable parameters in a fixed order.
    pub(crate) fn trainables(&self) -> impl Iterator<Item = &Trainable> {
        let norms = self.norms().filter_map(|norm| norm.weight.trainable());
        norms.chain(self.linears().flat_map(Linear::trainables))
    }

    /// Iterates mutably over [`Self::trainables`].
    pub(crate) fn trainables_mut(&mut self) -> impl Iterator<Item = &mut Trainable> {
        let (norms, linears) = self.parts_mut();
        let norms = norms.filter_map(|norm| norm.weight.trained_mut());
        norms.chain(linears.flat_map(Linear::trainables_mut))
    }
}
