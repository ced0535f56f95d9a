//! The computation of a model's blocks as a list of operations.
//!
//! ```text
//!   ModelSpec ─▶ BlockSpec ─▶ Graph { modules, nodes, values } ─▶ forward, backward and decoding passes
//!                                                              └▶ memory estimates
//! ```
//!
//! A layer is described once, by the function that adds its nodes. Every operation is a fused kernel with
//! a hand-written gradient, and [`Value::fate`] says what the backward pass keeps.

mod attention;
mod blocks;
mod builder;
mod embeddings;
mod feed_forward;
mod indexer;
mod lifetimes;
mod op;
mod recent;
mod recurrent;
mod streams;
pub(crate) mod tower_op;
pub(crate) mod view;
pub(crate) mod wiring;

use std::ops::Range;

use fleetune_basics::Recurrence;

pub use self::op::{AttentionOp, IndexerOp, Op};
use self::view::{GraphRef, NodeRef, wanted_with_input};
use super::{ModuleId, ModuleSpec, Rope};
use crate::SavedActivations;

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

/// The part of a [`Graph`] that belongs to one block.
#[derive(Clone, Debug)]
pub struct GraphBlock {
    /// Numbers of its nodes.
    pub nodes: Range<usize>,
    /// Numbers of its modules.
    pub modules: Range<usize>,
    /// The residual stream after it.
    pub output: ValueId,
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
    /// Whether it computes gate or up of an MLP, which [`SavedActivations::AllButGates`] computes again.
    pub gates: bool,
}

/// Place of a tensor in [`Graph::values`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ValueId(pub usize);

impl ValueId {
    /// The scaled token embeddings.
    pub const INPUT: Self = Self(0);
}

/// A tensor `[tokens · rows, width]`.
#[derive(Clone, Copy, Debug)]
pub struct Value {
    /// Rows per token: the number of chosen experts for routed rows, otherwise 1.
    pub rows: usize,
    /// Elements per row.
    pub width: usize,
    /// Whether it is f32 even if activations are bf16.
    pub f32: bool,
    /// Node that creates it; `None` for [`ValueId::INPUT`].
    pub producer: Option<usize>,
    /// Last node that reads it; beyond all nodes for the output.
    pub last_use: usize,
    /// What becomes of it after its last use in the forward pass of a training step.
    pub fate: Fate,
}

/// Treatment of a tensor between the forward and the backward pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// Freed; no gradient needs it.
    Freed,
    /// Freed, and computed again from kept tensors by operations that cost one pass over memory.
    Recomputed,
    /// Kept, unless its block is computed again.
    Kept,
    /// Always kept, because a later block reads it.
    Boundary,
}

impl Graph {
    /// Returns the tensor that the final norm reads.
    #[must_use]
    pub fn output(&self) -> ValueId {
        GraphRef::from(self).output()
    }

    /// Returns the id of the head.
    #[must_use]
    pub fn head(&self) -> ModuleId {
        ModuleId(self.modules.len() - 1)
    }

    /// Returns whether the forward pass keeps `value`, if the block that reads it last keeps `saved`.
    #[must_use]
    pub fn keeps(&self, value: ValueId, saved: SavedActivations) -> bool {
        GraphRef::from(self).keeps(value, saved)
    }

    /// Returns the input of `block` if it can wait in host memory until the block is computed again. An
    /// input that later blocks read stays on the GPU.
    #[must_use]
    pub fn offloadable_input(&self, block: usize) -> Option<ValueId> {
        GraphRef::from(self).offloadable_input(block)
    }

    /// Returns for each value whether its gradient is needed, given the modules with trainable parameters.
    #[must_use]
    pub fn wanted(&self, trained: impl Fn(ModuleId) -> bool) -> Vec<bool> {
        wanted_with_input(self, false, trained)
    }

    /// Returns the lowest block that has a value of [`Self::wanted`], or the number of blocks.
    #[must_use]
    pub fn lowest_block(&self, wanted: &[bool]) -> usize {
        GraphRef::from(self).lowest_block(wanted)
    }
}

impl Node {
    /// Returns whether a block that keeps `saved` keeps what the backward pass of this node needs.
    #[must_use]
    pub fn is_kept(&self, saved: SavedActivations) -> bool {
        NodeRef::Common(self).is_kept(saved)
    }
}
