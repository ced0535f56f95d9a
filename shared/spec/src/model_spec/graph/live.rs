//! The graph that passes and estimates read. It is internal, so that it can gain operations.

use fleetune_basics::Recurrence;

use super::op::Op;
use super::{GraphBlock, Value, ValueId};
use crate::model_spec::{ModuleId, ModuleSpec, Rope};

/// Operations from the scaled token embeddings to the input of the final norm.
#[derive(Clone, Debug, Default)]
pub struct Graph {
    /// All modules of the model, by [`ModuleId`].
    pub modules: Vec<ModuleSpec>,
    /// Operations in the order of the forward pass.
    pub nodes: Vec<Node>,
    /// Tensors between the operations, by [`ValueId`].
    pub values: Vec<Value>,
    /// Parts that belong to each block. Work before the first block or after the last belongs to these.
    pub blocks: Vec<GraphBlock>,
    /// Norm of the output, unless the last block ends with one.
    pub final_norm: Option<ModuleId>,
    /// The different rotary embeddings.
    pub ropes: Vec<Rope>,
    /// `(kv_heads, head_dim)` of each cache of keys and values that decoding needs.
    pub caches: Vec<(usize, usize)>,
    /// Width of the keys in the cache of each indexer, which has one key per token.
    pub index_caches: Vec<usize>,
    /// The recurrences, each of which has a state per sequence while decoding.
    pub states: Vec<Recurrence>,
}

/// One operation with its tensors.
#[derive(Clone, Debug)]
pub struct Node {
    /// The operation.
    pub op: Op,
    /// Tensors that it reads.
    pub inputs: Vec<ValueId>,
    /// Tensors that it creates.
    pub outputs: Vec<ValueId>,
    /// Number of its block.
    pub block: usize,
    /// Whether it computes gate or up of an MLP, which `AllButGates` computes again.
    pub gates: bool,
}
