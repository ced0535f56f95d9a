//! Adds nodes to the graph of a text model or of a tower, and derives the shapes of their outputs.

use super::live::Node;
use super::op::Op;
use super::view::GraphRef;
use super::{Fate, GraphBlock, Value, ValueId};
use crate::model_spec::ModuleId;

/// The end of a layer, which is not computed yet so that it can be fused with the residual sum.
#[derive(Clone, Copy, Debug)]
pub(crate) enum LayerOutput {
    /// This linear layer of this input.
    Linear(ModuleId, ValueId),
    Value(ValueId),
}

/// Returns the description of [`ValueId::INPUT`].
pub(crate) fn input(rows: usize, width: usize) -> Value {
    Value { rows, width, f32: true, producer: None, last_use: 0, fate: Fate::Boundary }
}

/// A builder of either graph.
pub(crate) trait Wiring {
    /// Returns what has been added.
    fn so_far(&self) -> GraphRef<'_>;

    fn push_value(&mut self, value: Value);

    fn push_node(&mut self, node: Node);

    /// Returns the number of the present block.
    fn block(&self) -> usize {
        self.so_far().blocks.len()
    }

    /// Returns the present block, if it ends here with `output`. Modules before `first_module` belong
    /// to no block.
    fn block_until(&self, output: ValueId, first_module: usize) -> GraphBlock {
        let graph = self.so_far();
        let first_node = graph.blocks.last().map_or(0, |block| block.nodes.end);
        let first_module = graph.blocks.last().map_or(first_module, |block| block.modules.end);
        GraphBlock {
            nodes: first_node..graph.node_count(),
            modules: first_module..graph.modules.len(),
            output,
        }
    }

    fn value(&self, id: ValueId) -> Value {
        self.so_far().values[id.0]
    }

    /// Adds an output of the next node, with the shape and dtype of `like`.
    fn next_output(&mut self, like: Value) -> ValueId {
        let index = self.so_far().node_count();
        let id = ValueId(self.so_far().values.len());
        self.push_value(Value {
            producer: Some(index),
            last_use: index,
            fate: Fate::Freed,
            ..like
        });
        id
    }

    /// Adds a node whose outputs have these `widths`, and the rows and dtype of `like`.
    fn node(&mut self, op: Op, inputs: &[ValueId], like: Value, widths: &[usize]) -> Vec<ValueId> {
        let outputs: Vec<_> =
            widths.iter().map(|width| self.next_output(Value { width: *width, ..like })).collect();
        let (inputs, block) = (inputs.to_vec(), self.block());
        self.push_node(Node { op, inputs, outputs: outputs.clone(), block, gates: false });
        outputs
    }

    /// Adds a node with one output.
    fn single(&mut self, op: Op, inputs: &[ValueId], output: Value) -> ValueId {
        self.node(op, inputs, output, &[output.width])[0]
    }

    /// Returns the description of an activation with the rows of `x`.
    fn activation(&self, x: ValueId, width: usize) -> Value {
        Value { width, f32: false, ..self.value(x) }
    }

    /// Returns the description of an f32 tensor with the rows of `x`.
    fn exact(&self, x: ValueId, width: usize) -> Value {
        Value { width, f32: true, ..self.value(x) }
    }

    fn rows_of(&self, module: ModuleId) -> usize {
        self.so_far().modules[module.0].shape[0]
    }

    fn norm_groups(
        &mut self,
        module: Option<ModuleId>,
        group: usize,
        eps: f64,
        x: ValueId,
    ) -> ValueId {
        self.single(Op::Norm { module, group, eps }, &[x], self.activation(x, self.value(x).width))
    }

    fn projections(&mut self, modules: &[ModuleId], x: ValueId) -> Vec<ValueId> {
        let widths: Vec<_> = modules.iter().map(|module| self.rows_of(*module)).collect();
        self.node(Op::Projections(modules.to_vec()), &[x], self.activation(x, 0), &widths)
    }

    fn linear(&mut self, module: ModuleId, x: ValueId) -> ValueId {
        self.single(Op::Linear(module), &[x], self.activation(x, self.rows_of(module)))
    }

    /// Computes the end of a layer.
    fn finish(&mut self, output: LayerOutput) -> ValueId {
        match output {
            LayerOutput::Linear(module, x) => self.linear(module, x),
            LayerOutput::Value(y) => y,
        }
    }

    /// Adds the output of a layer to `sum`.
    fn add_output(&mut self, sum: ValueId, output: LayerOutput) -> ValueId {
        match output {
            LayerOutput::Linear(module, x) => {
                self.single(Op::Linear(module), &[x, sum], self.exact(sum, self.value(sum).width))
            }
            LayerOutput::Value(y) => self.add(sum, y),
        }
    }

    fn add(&mut self, a: ValueId, b: ValueId) -> ValueId {
        self.single(Op::Add, &[a, b], self.exact(a, self.value(a).width))
    }

    fn scale(&mut self, x: ValueId, factor: f64) -> ValueId {
        self.single(Op::Scale(factor), &[x], self.exact(x, self.value(x).width))
    }

    /// Cuts each of `parts` equal parts of a row into pieces of these widths.
    fn split(&mut self, x: ValueId, parts: usize, pieces: &[usize]) -> Vec<ValueId> {
        let widths: Vec<_> = pieces.iter().map(|piece| piece * parts).collect();
        self.node(Op::Split(parts), &[x], self.value(x), &widths)
    }
}
