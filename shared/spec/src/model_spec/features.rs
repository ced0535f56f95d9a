//! Parts of a model beyond attention and a gated MLP that are alike in all blocks.

use fleetune_basics::{Recurrence, RouterScores, RoutingRule};
use serde::{Deserialize, Serialize};

/// Ways in which a model differs from the plain transformer of [`ModelSpec`](super::ModelSpec)'s other
/// fields. The default is none.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Features {
    /// `model_type` of the multimodal model whose text part this is.
    #[serde(skip_serializing_if = "is_default")]
    pub wrapper: Option<String>,
    /// Constant factors.
    #[serde(skip_serializing_if = "is_default")]
    pub multipliers: Multipliers,
    /// Variants of attention.
    #[serde(skip_serializing_if = "is_default")]
    pub attention: AttentionFeatures,
    /// Layer of the blocks of type [`LayerType::Recurrent`](super::LayerType::Recurrent).
    #[serde(skip_serializing_if = "is_default")]
    pub recurrent: Option<RecurrentMixer>,
    /// Whether a block has only a mixer or only a feed-forward layer (Nemotron-H).
    #[serde(skip_serializing_if = "is_default")]
    pub single_layer_blocks: bool,
    /// Form of MLPs and experts.
    #[serde(skip_serializing_if = "is_default")]
    pub mlp: MlpKind,
    /// Whether the MLP is twice as wide in blocks that reuse keys and values (Gemma 4).
    #[serde(skip_serializing_if = "is_default")]
    pub double_wide_mlp: bool,
    /// Mixture of experts.
    #[serde(skip_serializing_if = "is_default")]
    pub experts: Option<Experts>,
    /// Width of the embedding that each block gets of the token (Gemma 4).
    #[serde(skip_serializing_if = "is_default")]
    pub per_layer_width: Option<usize>,
    /// Whether the output of each block is multiplied by a stored number (Gemma 4).
    #[serde(skip_serializing_if = "is_default")]
    pub layer_scalar: bool,
    /// Several residual streams in place of one (Qwen4).
    #[serde(skip_serializing_if = "is_default")]
    pub streams: Option<Streams>,
    /// Embeddings of hashed n-grams (Qwen4).
    #[serde(skip_serializing_if = "is_default")]
    pub ngrams: Option<NGrams>,
    /// Whether each embedding is normalised, without a weight (Muse Glimmer).
    #[serde(skip_serializing_if = "is_default")]
    pub normed_embedding: bool,
    /// Term added to the mean square in the norms after the layers, if it differs (Muse Glimmer).
    #[serde(skip_serializing_if = "is_default")]
    pub post_norm_eps: Option<f64>,
    /// Whether the final norm multiplies by `w`, although the others multiply by `1 + w` (Muse Glimmer).
    #[serde(skip_serializing_if = "is_default")]
    pub plain_final_norm: bool,
    /// Rows of the head, if it has fewer than the embedding. The later tokens stand for images and
    /// sounds (Apertus 1.5).
    #[serde(skip_serializing_if = "is_default")]
    pub head_rows: Option<usize>,
}

pub(super) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Constant factors (Granite, Muse Glimmer). `None` keeps the usual value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Multipliers {
    /// Factor on embeddings.
    pub embedding: Option<f64>,
    /// Factor on attention scores, in place of `1 / √head_dim`.
    pub attention: Option<f64>,
    /// Factor on each layer's output before the residual sum.
    pub residual: Option<f64>,
    /// Divisor of the logits.
    pub logits_divisor: Option<f64>,
}

/// Variants of attention.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct AttentionFeatures {
    /// Blocks without rotary positions.
    pub unrotated_layers: Vec<usize>,
    /// `(β, n)`: queries are multiplied by `1 + β · ln(1 + ⌊position / n⌋)` (Ministral 3).
    pub query_growth: Option<(f64, usize)>,
    /// `(head_dim, num_key_value_heads)` of blocks with full attention, if they differ (Gemma 4).
    pub full_heads: Option<(usize, usize)>,
    /// Whether queries and keys are normalised over all heads at once (Olmo 3).
    pub wide_qk_norm: bool,
    /// Whether each head of the queries and keys is normalised, without a weight (Muse Glimmer).
    #[serde(skip_serializing_if = "is_default")]
    pub bare_qk_norm: bool,
    /// Whether each head of the values is normalised, without a weight (Gemma 4).
    pub value_norm: bool,
    /// Whether blocks with full attention use their projected keys as values (Gemma 4).
    pub values_from_keys: bool,
    /// Number of last blocks that reuse the keys and values of the last earlier block of their type
    /// (Gemma 4).
    pub shared_kv_layers: usize,
    /// Sigmoid gate on the output.
    pub gate: Option<AttentionGate>,
    /// Whether each head has a learned score without a value (gpt-oss).
    pub sinks: bool,
    /// Choice of the tokens that a query attends to (Qwen4).
    pub indexer: Option<Indexer>,
}

/// Source of the gate on attention's output (arXiv 2505.06708).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AttentionGate {
    /// The query projection gives each head's query and then a gate of equal width (Qwen3.5).
    InQueries,
    /// A projection of its own gives one gate per head (LFM3).
    PerHead,
    /// A projection of its own gives one gate per element (Muse Glimmer).
    PerElement,
}

/// Small attention whose scores choose the groups of tokens that a query attends to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Indexer {
    /// Query heads; there is one key head.
    pub heads: usize,
    /// Width of a head.
    pub head_dim: usize,
    /// Tokens in the chosen groups.
    pub budget: usize,
    /// Tokens per group.
    pub group: usize,
}

/// Layer that mixes tokens through a state of fixed size.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RecurrentMixer {
    /// Gated short convolution (LFM).
    ShortConv {
        /// Tokens that the convolution reads.
        kernel: usize,
        /// Whether the convolution and both projections have a bias.
        bias: bool,
    },
    /// Gated DeltaNet (Qwen3.5).
    DeltaNet(DeltaNet),
    /// Mamba 2 (Granite 4.0 H, Nemotron-H).
    Mamba(Mamba),
}

/// Sizes of a Gated DeltaNet, see [`Recurrence::DeltaRule`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeltaNet {
    /// Heads of queries and keys.
    pub key_heads: usize,
    /// Heads of values.
    pub value_heads: usize,
    /// Width of a head of queries and keys.
    pub key_dim: usize,
    /// Width of a head of values.
    pub value_dim: usize,
    /// Tokens that the convolution reads.
    pub kernel: usize,
    /// Whether the output's gate is a sigmoid instead of SiLU.
    pub sigmoid_gate: bool,
}

impl DeltaNet {
    /// Returns its recurrence.
    #[must_use]
    pub fn recurrence(&self) -> Recurrence {
        let Self { key_heads, value_heads, key_dim, value_dim, .. } = *self;
        Recurrence::DeltaRule { key_heads, value_heads, key_dim, value_dim }
    }
}

/// Sizes of a Mamba 2 layer, see [`Recurrence::StateSpace`].
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Mamba {
    /// Heads.
    pub heads: usize,
    /// Width of a head.
    pub head_dim: usize,
    /// Groups of `B` and `C`, and of the norm.
    pub groups: usize,
    /// Width of `B` and `C` in a group.
    pub state_dim: usize,
    /// Tokens that the convolution reads.
    pub kernel: usize,
    /// Whether the convolution has a bias.
    pub conv_bias: bool,
    /// Whether both projections have a bias.
    pub projection_bias: bool,
    /// Smallest time step.
    pub step_min: f64,
    /// Largest time step, if there is a limit.
    pub step_max: Option<f64>,
}

impl Mamba {
    /// Returns its recurrence.
    #[must_use]
    pub fn recurrence(&self) -> Recurrence {
        let Self { heads, head_dim, groups, state_dim, .. } = *self;
        let step_limits = [self.step_min, self.step_max.unwrap_or(f64::INFINITY)];
        Recurrence::StateSpace { heads, head_dim, groups, state_dim, step_limits }
    }
}

/// Form of an MLP or an expert.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MlpKind {
    /// `down(act(gate(x)) · up(x))`.
    #[default]
    Gated,
    /// The same, with the gate's rows above those of up in one matrix.
    FusedGated,
    /// `down(relu(up(x))²)`.
    SquaredRelu,
    /// `down(xielu(up(x)))`, whose activation function has parameters (arXiv 2411.13010).
    Xielu,
    /// gpt-oss' SwiGLU, in which rows of the gate and of up alternate, see
    /// [`Gate::ClampedSwiglu`](fleetune_basics::Gate::ClampedSwiglu).
    ClampedSwiglu {
        /// Slope of the sigmoid.
        alpha: f64,
        /// Bound of gate and up.
        limit: f64,
    },
}

impl MlpKind {
    /// Returns whether a gate multiplies the output of `up`.
    #[must_use]
    pub fn has_gate(self) -> bool {
        !matches!(self, Self::SquaredRelu | Self::Xielu)
    }
}

/// Mixture of experts.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Experts {
    /// Experts in a block.
    pub count: usize,
    /// Experts per token.
    pub chosen: usize,
    /// Inner width of an expert.
    pub width: usize,
    /// Blocks that have an MLP instead.
    pub dense_layers: Vec<usize>,
    /// Whether scores are sigmoids instead of a softmax.
    pub sigmoid: bool,
    /// Whether a stored bias takes part in the choice.
    pub choice_bias: bool,
    /// See [`RoutingRule::groups`].
    pub groups: Option<(usize, usize)>,
    /// See [`RoutingRule::normalise`].
    pub normalise: Option<f64>,
    /// See [`RoutingRule::factor`].
    pub factor: Option<f64>,
    /// Whether the router and the experts have biases.
    pub bias: bool,
    /// The MLP beside them that every token passes.
    pub shared: Option<SharedExpert>,
    /// Weight of the load-balancing loss (arXiv 2101.03961), if the family has one.
    pub aux_loss_coef: Option<f64>,
}

impl Experts {
    /// Returns the rule of the router.
    #[must_use]
    pub fn rule(&self) -> RoutingRule {
        RoutingRule {
            experts: self.count,
            chosen: self.chosen,
            scores: if self.sigmoid { RouterScores::Sigmoid } else { RouterScores::Softmax },
            groups: self.groups.unwrap_or((1, 1)),
            normalise: self.normalise,
            factor: self.factor.unwrap_or(1.0),
        }
    }
}

/// MLP beside the experts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SharedExpert {
    /// An MLP of this width, whose output is added.
    Plain(usize),
    /// The same with a sigmoid gate (Qwen).
    Gated(usize),
    /// The block's MLP. It, the router and the experts each have norms of their own (Gemma 4).
    Parallel,
}

/// Hyper-connections (arXiv 2409.19606): each layer reads a gated mean of several residual streams, and
/// adds its output to each with a weight.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Streams {
    /// Number of streams.
    pub count: usize,
    /// Rank of the projection that gives the gates.
    pub rank: usize,
}

/// Embeddings of the n-grams that end at a token, found by hashing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NGrams {
    /// Blocks that add them to their input.
    pub layers: Vec<usize>,
    /// Longest n-gram; the shortest has 2 tokens.
    pub size: usize,
    /// Hash functions for each length.
    pub heads: usize,
    /// Width of all rows of a token together.
    pub width: usize,
    /// Smallest number of rows of a hash function.
    pub rows_min: usize,
    /// The table is padded to a multiple of this number of rows.
    pub rows_multiple: usize,
    /// Tensors that files cut the table into.
    pub shards: usize,
    /// Seed of the hash functions.
    pub seed: u64,
    /// Size of the vocabulary that the hash functions were made for.
    pub vocab_size: usize,
    /// Token that ends a text, and stands in for those before its start.
    pub boundary: u32,
    /// Tokens that the convolution over the result reads.
    pub kernel: usize,
}
