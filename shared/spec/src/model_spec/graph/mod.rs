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
pub mod live;
pub mod op;
mod recent;
mod recurrent;
mod streams;
pub(crate) mod tower_op;
pub(crate) mod view;
pub(crate) mod wiring;

use std::ops::Range;

pub use self::op::{AttentionOp, IndexerOp};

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
