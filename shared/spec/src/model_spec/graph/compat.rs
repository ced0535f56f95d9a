//! The released graph, whose set of operations is closed. It is converted from the live one.
#![allow(clippy::disallowed_methods, reason = "compat")]

use std::sync::Arc;

use fleetune_basics::{Activation, Gate, Recurrence, RoutingRule};

use super::op::{AttentionOp, Op as LiveOp};
use super::recent::GRAPHS_MAX;
use super::view::{GraphRef, NodeRef, Nodes};
use super::{Fate, GraphBlock, Value, ValueId, live};
use crate::model_spec::{ModuleId, ModuleSpec, NGramHash, Rope};
use crate::{ModelSpec, Recent, SavedActivations};

thread_local! {
    static RECENT: Recent<ModelSpec, Arc<Graph>, GRAPHS_MAX> = Recent::default();
}

impl ModelSpec {
    /// Returns the modules and the operations of the model.
    ///
    /// [`Op`] has no LayerNorm, so the graph of GPT-2, GPT-NeoX or Phi-2 has no nodes, values or blocks.
    #[must_use]
    pub fn graph(&self) -> Graph {
        Graph::from_live(live::Graph::of(self))
    }

    /// Returns [`Self::graph`], without building it if this thread recently did so for an equal model.
    #[must_use]
    pub fn shared_graph(&self) -> Arc<Graph> {
        let build = || (self.clone(), Arc::new(self.graph()));
        RECENT.with(|recent| recent.get(|model| model == self, build))
    }
}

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
    /// Whether it computes gate or up of an MLP, which [`SavedActivations::AllButGates`] computes again.
    pub gates: bool,
}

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
    /// Rotates heads by this entry of [`Graph::ropes`], in place. No other node reads
    /// the input.
    Rotate(usize),
    /// Attention of three inputs: queries, keys and values. With an indexer, that reads a fourth.
    Attention(AttentionOp),
    /// A recurrence of its inputs.
    Recur {
        /// Its entry of [`Graph::states`].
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

impl Graph {
    /// Returns the tensor that the final norm reads.
    #[must_use]
    pub fn output(&self) -> ValueId {
        self.view(&[]).output()
    }

    /// Returns the id of the head.
    #[must_use]
    pub fn head(&self) -> ModuleId {
        ModuleId(self.modules.len() - 1)
    }

    /// Returns whether the forward pass keeps `value`, if the block that reads it last keeps `saved`.
    #[must_use]
    pub fn keeps(&self, value: ValueId, saved: SavedActivations) -> bool {
        let Value { fate, producer, .. } = self.values[value.0];
        fate == Fate::Boundary
            || fate == Fate::Kept && producer.is_none_or(|node| self.nodes[node].is_kept(saved))
    }

    /// Returns the input of `block` if it can wait in host memory until the block is computed again. An
    /// input that later blocks read stays on the GPU.
    #[must_use]
    pub fn offloadable_input(&self, block: usize) -> Option<ValueId> {
        self.view(&[]).offloadable_input(block)
    }

    /// Returns for each value whether its gradient is needed, given the modules with trainable parameters.
    #[must_use]
    pub fn wanted(&self, trained: impl Fn(ModuleId) -> bool) -> Vec<bool> {
        self.view(&self.live_nodes()).wanted(trained(ModuleId::EMBEDDING), trained)
    }

    /// Returns the lowest block that has a value of [`Self::wanted`], or the number of blocks.
    #[must_use]
    pub fn lowest_block(&self, wanted: &[bool]) -> usize {
        self.view(&self.live_nodes()).lowest_block(wanted)
    }

    fn live_nodes(&self) -> Vec<live::Node> {
        self.nodes.iter().map(Node::to_live).collect()
    }

    fn view<'a>(&'a self, nodes: &'a [live::Node]) -> GraphRef<'a> {
        let Self { modules, values, blocks, .. } = self;
        GraphRef { modules, values, blocks, nodes: Nodes::Text(nodes), further_outputs: &[] }
    }

    fn from_live(graph: live::Graph) -> Self {
        let live::Graph {
            modules,
            nodes,
            values,
            blocks,
            final_norm,
            ropes,
            caches,
            index_caches,
            states,
        } = graph;
        match nodes.into_iter().map(Node::from_live).collect::<Option<Vec<_>>>() {
            Some(nodes) => Self {
                modules,
                nodes,
                values,
                blocks,
                final_norm,
                ropes,
                caches,
                index_caches,
                states,
            },
            None => Self { modules, ropes, caches, index_caches, states, ..Self::default() },
        }
    }
}

impl Node {
    /// Returns whether a block that keeps `saved` keeps what the backward pass of this node needs.
    #[must_use]
    pub fn is_kept(&self, saved: SavedActivations) -> bool {
        NodeRef::Common(&self.to_live()).is_kept(saved)
    }

    fn from_live(node: live::Node) -> Option<Self> {
        let live::Node { op, inputs, outputs, block, gates } = node;
        Some(Self { op: released_op(op)?, inputs, outputs, block, gates })
    }

    fn to_live(&self) -> live::Node {
        let Self { op, inputs, outputs, block, gates } = self.clone();
        live::Node { op: live_op(op), inputs, outputs, block, gates }
    }
}

impl Op {
    /// Returns the modules that it reads.
    #[must_use]
    pub fn modules(&self) -> Vec<ModuleId> {
        live_op(self.clone()).modules()
    }

    /// Returns how many of its first inputs the backward pass reads at most.
    #[must_use]
    pub fn inputs_read_backward(&self) -> usize {
        live_op(self.clone()).inputs_read_backward()
    }

    /// Returns whether the backward pass reads its output.
    #[must_use]
    pub fn reads_output_backward(&self) -> bool {
        live_op(self.clone()).reads_output_backward()
    }
}

/// Defines both conversions. Each variant serves as a pattern and as an expression.
macro_rules! conversions {
    ($($variant:ident $fields:tt)*) => {
        fn live_op(op: Op) -> LiveOp {
            match op {
                Op::Add => LiveOp::Add,
                $(Op::$variant $fields => LiveOp::$variant $fields,)*
            }
        }

        fn released_op(op: LiveOp) -> Option<Op> {
            match op {
                LiveOp::Add => Some(Op::Add),
                $(LiveOp::$variant $fields => Some(Op::$variant $fields),)*
                _ => None,
            }
        }
    };
}

conversions! {
    Norm { module, group, eps } Projections(modules) Linear(module) Scale(factor) ScaleBy(module)
    ScaleColumns(module) Split(parts) Repeat(times) SumParts(parts) Dots(parts) Gated(activation)
    Gate(function) Rotate(rope) Attention(attention) Recur { state, kind, modules }
    Lookup { module, hash } Route { rule, bias, scales } Dispatch(route) Experts { route, module }
    Combine(route)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_released_graph_is_the_live_one_or_has_no_nodes() {
        let olmo = ModelSpec::from_hf_config(r#"{"model_type": "olmo2"}"#).unwrap();
        let (released, graph) = (olmo.graph(), live::Graph::of(&olmo));
        assert_eq!(format!("{released:?}"), format!("{graph:?}"));
        let is_trained = |id: ModuleId| graph.modules[id.0].block == Some(3);
        assert_eq!(released.lowest_block(&released.wanted(is_trained)), 3);
        let saved = SavedActivations::AllButGates;
        for id in (0..graph.values.len()).map(ValueId) {
            assert_eq!(released.keeps(id, saved), graph.keeps(id, saved));
        }

        let gpt2 = ModelSpec::from_hf_config(r#"{"model_type": "gpt2"}"#).unwrap();
        assert!(gpt2.graph().nodes.is_empty());
        assert_eq!(gpt2.shared_graph().modules, gpt2.modules());
    }
}
