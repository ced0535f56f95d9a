//! The indexer of Qwen4, which chooses the keys of attention.
//!
//! ```text
//!   x ─ projection ─┬─ queries ─────────── norm ─ rotate ─┬─ best groups ─▶ mask
//!                   └─ keys ─ group mean ─ norm ─ rotate ─┘
//! ```
//!
//! It is a part of the attention node: it gets no gradient, and training skips it for short examples.

use super::IndexerOp;
use super::builder::{Builder, Parent};
use crate::model_spec::{AttentionSpec, Indexer, ModuleRole, Rope};

impl Builder<'_> {
    /// Declares the indexer of `layer`, if the model has one.
    pub(super) fn indexer(&mut self, layer: &AttentionSpec) -> Option<IndexerOp> {
        let sizes = self.spec.features.attention.indexer?;
        let Indexer { heads, head_dim, group, .. } = sizes;
        let shape = [(heads + 1) * head_dim, self.spec.hidden_size];
        let mut buffer = |name, shape: &[usize]| {
            self.module(
                Parent::Block("self_attn.indexer"),
                (name, ""),
                ModuleRole::Buffer,
                shape,
                false,
            )
        };
        let projection = buffer("index_qk_proj.weight", &shape);
        let norms =
            ["q_layernorm.weight", "k_layernorm.weight"].map(|name| buffer(name, &[head_dim]));
        let ropes = layer.rope.as_ref().map(|rope| {
            [1, group].map(|group_tokens| {
                self.rope_index(Rope { head_dim, group_tokens, ..rope.clone() })
            })
        });
        let (eps, cache) = (self.spec.rms_norm_eps, self.graph.index_caches.len());
        self.graph.index_caches.push(head_dim);
        Some(IndexerOp { sizes, projection, norms, eps, ropes, cache })
    }
}
