//! Released descriptions of a model whose blocks are all alike. [`ModelSpec::modules`] describes every
//! model.

use fleetune_basics::Frequencies;
use fleetune_basics::compat::RotaryModel;

use super::{ModelSpec, ModuleRole, ModuleSpec};

#[doc(hidden)]
impl ModelSpec {
    /// Returns the linear layers of the first block as `(name, out_features, in_features)`.
    #[must_use]
    pub fn linears(&self) -> Vec<(&'static str, usize, usize)> {
        let linears = self.first_block().filter(|it| it.role == ModuleRole::Linear);
        linears.map(|it| (it.leaf, it.shape[0], it.shape[1])).collect()
    }

    /// Returns the full name of a linear layer of a Llama or Phi-3 block.
    #[must_use]
    pub fn module(block: usize, name: &str) -> String {
        let attention = matches!(name, "q_proj" | "k_proj" | "v_proj" | "qkv_proj" | "o_proj");
        let part = if attention { "self_attn" } else { "mlp" };
        format!("model.layers.{block}.{part}.{name}")
    }

    /// Returns whether the linear layer `name` of [`Self::linears`] has a bias.
    #[must_use]
    pub fn has_bias(&self, name: &str) -> bool {
        self.first_block().any(|it| it.leaf == name && it.bias)
    }

    /// Returns the norms of the first block as `(name, width)`, with names relative to the block.
    #[must_use]
    pub fn block_norms(&self) -> Vec<(&'static str, usize)> {
        let norms = self.first_block().filter(|it| matches!(it.role, ModuleRole::Norm { .. }));
        let name = |leaf| match leaf {
            "q_norm" => "self_attn.q_norm",
            "k_norm" => "self_attn.k_norm",
            other => other,
        };
        norms.map(|it| (name(it.leaf), it.shape[0])).collect()
    }

    fn first_block(&self) -> impl Iterator<Item = ModuleSpec> {
        self.modules().into_iter().filter(|module| module.block == Some(0))
    }
}

impl RotaryModel for ModelSpec {
    fn global_frequencies(&self) -> Frequencies {
        self.frequencies()
    }

    fn local_frequencies(&self) -> Option<Frequencies> {
        self.rope_local_base_freq.map(|_| self.rope(true, self.head_dim).frequencies())
    }
}
