//! Description of one block, derived from the configuration.

use super::gpt_form::fixed_context;
use super::{Experts, LayerType, ModelSpec, RecurrentMixer, Rope, SharedExpert};

/// The layers of one block. Each reads the residual stream and adds its output to it.
#[derive(Clone, Debug, PartialEq)]
pub struct BlockSpec<'a> {
    /// The layer that mixes tokens.
    pub mixer: Option<Mixer>,
    /// The layer that follows it, and reads each token alone.
    pub feed_forward: Option<FeedForward<'a>>,
}

/// Layer that mixes tokens.
#[derive(Clone, Debug, PartialEq)]
pub enum Mixer {
    /// Softmax attention.
    Attention(AttentionSpec),
    /// A layer with a state of fixed size.
    Recurrent(RecurrentMixer),
}

/// The properties of attention that differ between the blocks of a model.
#[derive(Clone, Debug, PartialEq)]
pub struct AttentionSpec {
    /// Query heads.
    pub heads: usize,
    /// Key and value heads.
    pub kv_heads: usize,
    /// Width of a head.
    pub head_dim: usize,
    /// See [`ModelSpec::window`].
    pub window: Option<usize>,
    /// Rotary positions, if any.
    pub rope: Option<Rope>,
    /// Origin of keys and values.
    pub keys: KeyValues,
}

/// Origin of a block's keys and values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyValues {
    /// A projection each.
    Projected,
    /// One projection for both.
    ValuesFromKeys,
    /// Those of this earlier block.
    Reused(usize),
}

/// Layer that reads each token alone.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum FeedForward<'a> {
    /// An MLP of this width.
    Mlp(usize),
    /// A mixture of experts.
    Experts(&'a Experts),
    /// Both side by side, see [`SharedExpert::Parallel`].
    Parallel(usize, &'a Experts),
}

impl ModelSpec {
    /// Describes the block `index`.
    #[must_use]
    pub fn block(&self, index: usize) -> BlockSpec<'_> {
        let mixer = match self.layer_type(index) {
            LayerType::FullAttention | LayerType::SlidingAttention => {
                Some(Mixer::Attention(self.attention(index)))
            }
            LayerType::Recurrent => self.features.recurrent.map(Mixer::Recurrent),
            LayerType::FeedForward => None,
        };
        let alone = self.features.single_layer_blocks && mixer.is_some();
        BlockSpec { mixer, feed_forward: (!alone).then(|| self.feed_forward(index)) }
    }

    /// Returns the type of the block `index`.
    #[must_use]
    pub fn layer_type(&self, index: usize) -> LayerType {
        self.layer_types.get(index).copied().unwrap_or(LayerType::FullAttention)
    }

    /// Returns the first block that reuses keys and values, or the number of blocks.
    pub(super) fn first_reusing_block(&self) -> usize {
        self.num_hidden_layers.saturating_sub(self.features.attention.shared_kv_layers)
    }

    /// Returns the last block with keys and values of its own that has the type of block `index`.
    pub(super) fn key_source(&self, index: usize) -> Option<usize> {
        (0..self.first_reusing_block()).rfind(|it| self.layer_type(*it) == self.layer_type(index))
    }

    fn attention(&self, index: usize) -> AttentionSpec {
        let features = &self.features.attention;
        let is_full = self.layer_type(index) == LayerType::FullAttention;
        let (head_dim, kv_heads) = features
            .full_heads
            .filter(|_| is_full)
            .unwrap_or((self.head_dim, self.num_key_value_heads));
        let reused = if index < self.first_reusing_block() { None } else { self.key_source(index) };
        let rotates = !features.unrotated_layers.contains(&index) && fixed_context(self).is_none();
        AttentionSpec {
            heads: self.num_attention_heads,
            kv_heads,
            head_dim,
            window: self.window(index),
            rope: rotates.then(|| self.rope(self.has_local_rope(index), head_dim)),
            keys: match reused {
                Some(block) => KeyValues::Reused(block),
                None if is_full && features.values_from_keys => KeyValues::ValuesFromKeys,
                None => KeyValues::Projected,
            },
        }
    }

    fn feed_forward(&self, index: usize) -> FeedForward<'_> {
        let doubled = self.features.double_wide_mlp && index >= self.first_reusing_block();
        let width = self.intermediate_size * if doubled { 2 } else { 1 };
        match self.features.experts.as_ref().filter(|it| !it.dense_layers.contains(&index)) {
            None => FeedForward::Mlp(width),
            Some(it) if it.shared == Some(SharedExpert::Parallel) => {
                FeedForward::Parallel(width, it)
            }
            Some(experts) => FeedForward::Experts(experts),
        }
    }

    /// Returns whether the model keeps more of earlier tokens than their keys and values. A sequence can
    /// then not be cut back.
    #[must_use]
    pub fn is_recurrent(&self) -> bool {
        self.layer_types.contains(&LayerType::Recurrent) || self.reads_whole_rows()
    }

    /// Returns whether rows that begin with the same tokens, such as the answers of a preference pair,
    /// can compute them once.
    #[must_use]
    pub fn shares_prefixes(&self) -> bool {
        let by_length = matches!(self.rope_scaling, Some(super::RopeScaling::LongRope { .. }));
        !by_length && !self.reads_whole_rows()
    }

    /// Returns whether a layer finds the earlier tokens of an example only in the rows before its own.
    fn reads_whole_rows(&self) -> bool {
        self.features.ngrams.is_some() || self.features.attention.indexer.is_some()
    }
}
