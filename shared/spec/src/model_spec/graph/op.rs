//! The operations of a graph. `T` is the number of tokens, `k` that of the experts per token.

use fleetune_basics::{Activation, Gate, Recurrence, RoutingRule};

use super::tower_op::TowerFunction;
use crate::model_spec::{Indexer, ModuleId, NGramHash};

/// An operation. It has one input and one output unless stated otherwise.
#[derive(Clone, Debug)]
pub enum Op {
    /// RMSNorm of every `group` consecutive elements.
    Norm {
        /// Weight, `[group]`, if there is one.
        module: Option<ModuleId>,
        /// Elements that are normalised together.
        group: usize,
        /// Term added to their mean square.
        eps: f64,
    },
    /// LayerNorm of each row (arXiv 1607.06450). It keeps two f32 of each row.
    LayerNorm {
        /// Weight and bias.
        module: ModuleId,
        /// Term added to the variance.
        eps: f64,
    },
    /// A function of each element, in the dtype of the input.
    Apply(TowerFunction),
    /// The row of this table at each token's position, in f32. It has no input.
    Positions(ModuleId),
    /// Linear layers of one input, with an output each. The input's gradient is summed in f32.
    Projections(Vec<ModuleId>),
    /// A linear layer. With a second input, the output is their sum in f32.
    Linear(ModuleId),
    /// Sum of two inputs in f32.
    Add,
    /// Product with a constant, in f32.
    Scale(f64),
    /// Product with the stored number of this module, in f32.
    ScaleBy(ModuleId),
    /// Product of each column with its element of this module's weight.
    ScaleColumns(ModuleId),
    /// Cuts each of this number of equal parts of a row into one piece per output.
    Split(usize),
    /// Repeats each row this number of times, side by side.
    Repeat(usize),
    /// Sums this number of equal parts of each row, in f32.
    SumParts(usize),
    /// Dot products of this number of equal parts of the rows of two inputs, in f32.
    Dots(usize),
    /// `activation(gate) · up` of two inputs.
    Gated(Activation),
    /// A function of the first input, times the second if there is one.
    Gate(Gate),
    /// xIELU of each element, in the dtype of the input.
    Xielu(XieluOp),
    /// Rotates heads by this entry of [`Graph::ropes`](super::Graph::ropes), in place. No other node reads
    /// the input.
    Rotate(usize),
    /// Attention of three inputs: queries, keys and values. With an indexer, that reads a fourth.
    Attention(AttentionOp),
    /// A recurrence of its inputs.
    Recur {
        /// Its entry of [`Graph::states`](super::Graph::states).
        state: usize,
        /// The operation.
        kind: Recurrence,
        /// Modules whose weights and biases are its parameters, in order.
        modules: Vec<ModuleId>,
    },
    /// Rows of a table for each token, side by side, in f32. It has no input.
    Lookup {
        /// The table.
        module: ModuleId,
        /// Functions that give the rows; `None` for the token's own row.
        hash: Option<NGramHash>,
    },
    /// Chooses experts by the router's logits. The output is the weight of each routed row, f32 `[T·k, 1]`.
    Route {
        /// The rule.
        rule: RoutingRule,
        /// Bias of the choice, if any.
        bias: Option<ModuleId>,
        /// Factor on the weights of each expert, if any.
        scales: Option<ModuleId>,
    },
    /// Copies each token's row to its routed rows, as the [`Op::Route`] of this number chose them.
    Dispatch(usize),
    /// A linear layer of the experts, over routed rows.
    Experts {
        /// Number of the node that routed them.
        route: usize,
        /// The layer.
        module: ModuleId,
    },
    /// Sums the routed rows of each token in f32; the inverse of [`Op::Dispatch`].
    Combine(usize),
}

/// Causal softmax attention.
#[derive(Clone, Copy, Debug)]
pub struct AttentionOp {
    /// Query heads.
    pub heads: usize,
    /// Key and value heads.
    pub kv_heads: usize,
    /// Width of a head.
    pub head_dim: usize,
    /// Keys that a query sees at most, its own included.
    pub window: Option<usize>,
    /// Factor on scores.
    pub scale: f64,
    /// Soft cap of scores.
    pub soft_cap: Option<f64>,
    /// Learned score of each head that has no value.
    pub sinks: Option<ModuleId>,
    /// Chooses the keys that each query sees.
    pub indexer: Option<IndexerOp>,
    /// Its entry of [`Graph::caches`](super::Graph::caches). Blocks that share keys share it.
    pub cache: usize,
}

/// The modules of xIELU (arXiv 2411.13010). Each has one number.
#[derive(Clone, Copy, Debug)]
pub struct XieluOp {
    /// The trainable parameters for positive inputs and for the others.
    pub alphas: [ModuleId; 2],
    /// Slope of the linear term.
    pub beta: ModuleId,
    /// Largest exponent.
    pub eps: ModuleId,
}

impl Op {
    /// Returns the modules that it reads.
    #[must_use]
    pub fn modules(&self) -> Vec<ModuleId> {
        match self {
            Self::Projections(modules) | Self::Recur { modules, .. } => modules.clone(),
            Self::Linear(module)
            | Self::LayerNorm { module, .. }
            | Self::Positions(module)
            | Self::ScaleBy(module)
            | Self::ScaleColumns(module)
            | Self::Lookup { module, .. }
            | Self::Experts { module, .. } => vec![*module],
            Self::Norm { module, .. } => Vec::from_iter(*module),
            Self::Attention(AttentionOp { sinks, indexer, .. }) => {
                let buffers = indexer.map(|it| [it.projection, it.norms[0], it.norms[1]]);
                buffers.into_iter().flatten().chain(*sinks).collect()
            }
            Self::Route { bias, scales, .. } => bias.iter().chain(scales).copied().collect(),
            Self::Xielu(XieluOp { alphas: [p, n], beta, eps }) => vec![*p, *n, *beta, *eps],
            Self::Apply(TowerFunction::Clamp(bounds)) => bounds.to_vec(),
            Self::Add
            | Self::Apply(_)
            | Self::Scale(_)
            | Self::Split(_)
            | Self::Repeat(_)
            | Self::SumParts(_)
            | Self::Dots(_)
            | Self::Gated(_)
            | Self::Gate(_)
            | Self::Rotate(_)
            | Self::Dispatch(_)
            | Self::Combine(_) => Vec::new(),
        }
    }

    /// Returns how many of its first inputs the backward pass reads at most.
    #[must_use]
    pub fn inputs_read_backward(&self) -> usize {
        match self {
            Self::Norm { .. }
            | Self::LayerNorm { .. }
            | Self::Apply(_)
            | Self::Xielu(_)
            | Self::Projections(_)
            | Self::Linear(_)
            | Self::ScaleColumns(_)
            | Self::Route { .. }
            | Self::Experts { .. } => 1,
            Self::Dots(_) | Self::Gated(_) | Self::Gate(_) => 2,
            Self::Attention(_) | Self::Recur { .. } => 3,
            Self::Add
            | Self::Scale(_)
            | Self::ScaleBy(_)
            | Self::Split(_)
            | Self::Repeat(_)
            | Self::SumParts(_)
            | Self::Rotate(_)
            | Self::Lookup { .. }
            | Self::Positions(_)
            | Self::Dispatch(_)
            | Self::Combine(_) => 0,
        }
    }

    /// Returns whether the backward pass reads its output.
    #[must_use]
    pub fn reads_output_backward(&self) -> bool {
        matches!(self, Self::Attention(_))
    }

    /// Returns whether it costs about one pass over memory, so that its output is rather computed again
    /// than kept.
    pub(super) fn is_cheap(&self) -> bool {
        self.expands()
            || matches!(
                self,
                Self::Norm { .. }
                    | Self::LayerNorm { .. }
                    | Self::Apply(_)
                    | Self::Scale(_)
                    | Self::ScaleColumns(_)
                    | Self::Split(_)
                    | Self::SumParts(_)
                    | Self::Gated(_)
                    | Self::Gate(_)
                    | Self::Xielu(_)
                    | Self::Rotate(_)
                    | Self::Recur { kind: Recurrence::Convolution { .. }, .. }
            )
    }

    /// Returns whether its output is several copies of its input.
    pub(super) fn expands(&self) -> bool {
        matches!(self, Self::Repeat(_) | Self::Dispatch(_))
    }
}

/// The indexer of an [`AttentionOp`]. Its modules are buffers.
#[derive(Clone, Copy, Debug)]
pub struct IndexerOp {
    /// Heads and groups.
    pub sizes: Indexer,
    /// `[(heads + 1) · head_dim, H]`: the queries, then the key.
    pub projection: ModuleId,
    /// Norms of queries and of keys, which multiply by `1 + w`.
    pub norms: [ModuleId; 2],
    /// Term added to the mean square in the norms.
    pub eps: f64,
    /// Entries of [`Graph::ropes`](super::Graph::ropes) for queries and for keys, if they are rotated.
    pub ropes: Option<[usize; 2]>,
    /// Its entry of [`Graph::index_caches`](super::Graph::index_caches).
    pub cache: usize,
}
