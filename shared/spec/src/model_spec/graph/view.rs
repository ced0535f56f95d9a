//! The graph of a text model or of a tower, as passes and estimates read either.

use super::live::{Graph, Node};
use super::op::Op;
use super::tower_op::TowerNode;
use super::{Fate, GraphBlock, Value, ValueId};
use crate::SavedActivations;
use crate::model_spec::{ModuleId, ModuleSpec};

/// Either graph.
#[derive(Clone, Copy, Debug)]
pub struct GraphRef<'a> {
    /// Modules by [`ModuleId`].
    pub modules: &'a [ModuleSpec],
    /// Tensors by [`ValueId`].
    pub values: &'a [Value],
    /// The parts that a pass keeps or computes again as one.
    pub blocks: &'a [GraphBlock],
    pub(crate) nodes: Nodes<'a>,
    /// Results beside that of the last block.
    pub(crate) further_outputs: &'a [ValueId],
}

/// Operations in the order of the forward pass.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Nodes<'a> {
    Text(&'a [Node]),
    Tower(&'a [AnyNode]),
}

/// A node as a tower's graph stores it.
#[derive(Clone, Debug)]
pub(crate) enum AnyNode {
    Common(Box<Node>),
    Tower(TowerNode),
}

/// A node of either graph.
#[derive(Clone, Copy, Debug)]
pub enum NodeRef<'a> {
    /// One whose operation both graphs can have.
    Common(&'a Node),
    /// One that only towers have.
    Tower(&'a TowerNode),
}

impl<'a> From<&'a Graph> for GraphRef<'a> {
    #[inline]
    fn from(graph: &'a Graph) -> Self {
        let Graph { modules, values, blocks, nodes, .. } = graph;
        Self { modules, values, blocks, nodes: Nodes::Text(nodes), further_outputs: &[] }
    }
}

impl<'a> GraphRef<'a> {
    /// Returns the node with this number.
    #[inline]
    #[must_use]
    pub fn node(self, index: usize) -> NodeRef<'a> {
        match self.nodes {
            Nodes::Text(nodes) => NodeRef::Common(&nodes[index]),
            Nodes::Tower(nodes) => match &nodes[index] {
                AnyNode::Common(node) => NodeRef::Common(node),
                AnyNode::Tower(node) => NodeRef::Tower(node),
            },
        }
    }

    /// Returns the number of nodes.
    #[must_use]
    pub fn node_count(self) -> usize {
        match self.nodes {
            Nodes::Text(nodes) => nodes.len(),
            Nodes::Tower(nodes) => nodes.len(),
        }
    }

    /// Iterates over the nodes in the order of the forward pass.
    pub fn nodes(self) -> impl DoubleEndedIterator<Item = NodeRef<'a>> + ExactSizeIterator {
        (0..self.node_count()).map(move |index| self.node(index))
    }

    /// Returns the result of the last block.
    #[must_use]
    pub fn output(self) -> ValueId {
        self.blocks.last().map_or(ValueId::INPUT, |block| block.output)
    }

    /// Iterates over all results, [`Self::output`] first.
    pub fn outputs(self) -> impl Iterator<Item = ValueId> {
        std::iter::once(self.output()).chain(self.further_outputs.iter().copied())
    }

    /// See [`Graph::keeps`].
    #[inline]
    #[must_use]
    pub fn keeps(self, value: ValueId, saved: SavedActivations) -> bool {
        let Value { fate, producer, .. } = self.values[value.0];
        match fate {
            Fate::Boundary => true,
            Fate::Kept => producer.is_none_or(|node| self.node(node).is_kept(saved)),
            Fate::Freed | Fate::Recomputed => false,
        }
    }

    /// See [`Graph::offloadable_input`].
    #[must_use]
    pub fn offloadable_input(self, block: usize) -> Option<ValueId> {
        let input = block.checked_sub(1).map_or(ValueId::INPUT, |below| self.blocks[below].output);
        let value = self.values[input.0];
        (value.f32 && self.blocks[block].nodes.contains(&value.last_use)).then_some(input)
    }

    /// Returns the index and the module of the last node of `block`, if that is a linear layer. Its backward
    /// pass seldom reads its output, so a block that is computed again can leave out its largest product.
    #[must_use]
    pub fn closing_linear(self, block: usize) -> Option<(usize, ModuleId)> {
        let last = self.blocks[block].nodes.clone().next_back()?;
        match self.node(last) {
            NodeRef::Common(Node { op: Op::Linear(module), .. }) => Some((last, *module)),
            _ => None,
        }
    }

    /// Returns for each value whether its gradient is needed, given whether that of the `input` is, and
    /// the modules with trainable parameters.
    #[must_use]
    pub fn wanted(self, input: bool, trained: impl Fn(ModuleId) -> bool) -> Vec<bool> {
        let mut wanted = vec![false; self.values.len()];
        wanted[ValueId::INPUT.0] = input;
        for node in self.nodes() {
            let wants = node.inputs().iter().any(|input| wanted[input.0])
                || node.modules().into_iter().any(&trained);
            node.outputs().iter().for_each(|output| wanted[output.0] = wants);
        }
        wanted
    }

    /// See [`Graph::lowest_block`].
    #[must_use]
    pub fn lowest_block(self, wanted: &[bool]) -> usize {
        let first = self.nodes().find(|node| node.outputs().iter().any(|it| wanted[it.0]));
        first.map_or(self.blocks.len(), NodeRef::block)
    }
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

/// Returns [`Graph::wanted`]. With `input`, the input's gradient is wanted even if the embedding is
/// frozen, as when a tower trains.
#[must_use]
pub fn wanted_with_input(
    graph: &Graph,
    input: bool,
    trained: impl Fn(ModuleId) -> bool,
) -> Vec<bool> {
    let input = input || trained(ModuleId::EMBEDDING);
    GraphRef::from(graph).wanted(input, trained)
}

impl<'a> From<&'a Node> for NodeRef<'a> {
    #[inline]
    fn from(node: &'a Node) -> Self {
        Self::Common(node)
    }
}

impl<'a> NodeRef<'a> {
    /// Returns the tensors that it reads.
    #[inline]
    #[must_use]
    pub fn inputs(self) -> &'a [ValueId] {
        match self {
            Self::Common(node) => &node.inputs,
            Self::Tower(node) => &node.inputs,
        }
    }

    /// Returns the tensors that it creates.
    #[inline]
    #[must_use]
    pub fn outputs(self) -> &'a [ValueId] {
        match self {
            Self::Common(node) => &node.outputs,
            Self::Tower(node) => std::slice::from_ref(&node.output),
        }
    }

    /// Returns the number of its block.
    #[must_use]
    pub fn block(self) -> usize {
        match self {
            Self::Common(node) => node.block,
            Self::Tower(node) => node.block,
        }
    }

    /// Returns the modules that it reads.
    #[must_use]
    pub fn modules(self) -> Vec<ModuleId> {
        match self {
            Self::Common(node) => node.op.modules(),
            Self::Tower(node) => node.op.modules(),
        }
    }

    /// Returns how many of its first inputs the backward pass reads at most.
    #[must_use]
    pub fn inputs_read_backward(self) -> usize {
        match self {
            Self::Common(node) => node.op.inputs_read_backward(),
            Self::Tower(node) => node.op.inputs_read_backward(),
        }
    }

    /// Returns whether the backward pass reads its output.
    #[must_use]
    pub fn reads_output_backward(self) -> bool {
        match self {
            Self::Common(node) => node.op.reads_output_backward(),
            Self::Tower(node) => node.op.reads_output_backward(),
        }
    }

    /// Returns whether a block that keeps `saved` keeps what the backward pass of this node needs.
    #[inline]
    #[must_use]
    pub fn is_kept(self, saved: SavedActivations) -> bool {
        match saved {
            SavedActivations::Everything => true,
            SavedActivations::AllButGates => !matches!(self, Self::Common(node) if node.gates),
            SavedActivations::Input => false,
        }
    }

    pub(super) fn is_cheap(self) -> bool {
        match self {
            Self::Common(node) => node.op.is_cheap(),
            Self::Tower(node) => node.op.is_cheap(),
        }
    }

    pub(super) fn expands(self) -> bool {
        matches!(self, Self::Common(node) if node.op.expands())
    }
}
