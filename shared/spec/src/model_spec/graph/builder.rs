//! Adds modules and nodes to a graph, and derives the shapes of their outputs.

use fleetune_basics::{Gate, Recurrence};

use super::{Fate, Graph, Node, Op, Value, ValueId};
use crate::model_spec::names::{Name, Names};
use crate::model_spec::{ModelSpec, ModuleId, ModuleRole, ModuleSpec};

/// Parent of a module.
#[derive(Clone, Copy, Debug)]
pub(super) enum Parent<'a> {
    /// This path in the model, which is empty for the model itself.
    Model(&'a str),
    /// This path in the present block, which is empty for the block itself.
    Block(&'a str),
}

/// The present block.
pub(super) const BLOCK: Parent<'static> = Parent::Block("");
/// The model.
pub(super) const MODEL: Parent<'static> = Parent::Model("");

/// The end of a layer, which is not computed yet so that it can be fused with the residual sum.
#[derive(Clone, Copy, Debug)]
pub(super) enum LayerOutput {
    /// This linear layer of this input.
    Linear(ModuleId, ValueId),
    Value(ValueId),
}

pub(super) struct Builder<'a> {
    pub(super) spec: &'a ModelSpec,
    pub(super) names: &'static Names,
    pub(super) graph: Graph,
    /// Keys, values and cache of each earlier block with attention of its own.
    pub(super) keys: Vec<(usize, [ValueId; 2], usize)>,
}

impl<'a> Builder<'a> {
    pub(super) fn new(spec: &'a ModelSpec) -> Self {
        let input = Value {
            rows: 1,
            width: spec.hidden_size,
            f32: true,
            producer: None,
            last_use: 0,
            fate: Fate::Boundary,
        };
        let graph = Graph { values: vec![input], ..Graph::default() };
        Self { spec, names: spec.names(), graph, keys: Vec::new() }
    }

    /// Returns the number of the present block.
    pub(super) fn block(&self) -> usize {
        self.graph.blocks.len()
    }

    pub(super) fn value(&self, id: ValueId) -> Value {
        self.graph.values[id.0]
    }

    pub(super) fn module(
        &mut self,
        parent: Parent<'_>,
        (leaf, gguf): Name,
        role: ModuleRole,
        shape: &[usize],
        bias: bool,
    ) -> ModuleId {
        let (block, path) = match parent {
            Parent::Model(path) => (None, path),
            Parent::Block(path) => (Some(self.block()), path),
        };
        let dot = if path.is_empty() { "" } else { "." };
        let name = match (block, role) {
            (_, ModuleRole::Head) => leaf.to_owned(),
            (None, _) => format!("model.{path}{dot}{leaf}"),
            (Some(block), _) => format!("model.layers.{block}.{path}{dot}{leaf}"),
        };
        self.graph.modules.push(ModuleSpec {
            name,
            leaf,
            gguf,
            block,
            role,
            shape: shape.to_vec(),
            bias,
        });
        ModuleId(self.graph.modules.len() - 1)
    }

    /// Declares a linear layer `[out, in]`.
    pub(super) fn linear_module(
        &mut self,
        parent: Parent<'_>,
        name: Name,
        shape: [usize; 2],
        bias: bool,
    ) -> ModuleId {
        self.module(parent, name, ModuleRole::Linear, &shape, bias)
    }

    /// Declares the weight of a norm of the family's usual kind.
    pub(super) fn norm_module(&mut self, parent: Parent<'_>, name: Name, width: usize) -> ModuleId {
        let role = ModuleRole::Norm { unit_offset: self.spec.norm_unit_offset };
        self.module(parent, name, role, &[width], false)
    }

    pub(super) fn vector(&mut self, parent: Parent<'_>, name: Name, width: usize) -> ModuleId {
        self.module(parent, name, ModuleRole::Vector, &[width], false)
    }

    /// Adds a node whose outputs have these `widths`, and the rows and dtype of `like`.
    pub(super) fn node(
        &mut self,
        op: Op,
        inputs: &[ValueId],
        like: Value,
        widths: &[usize],
    ) -> Vec<ValueId> {
        let (index, first) = (self.graph.nodes.len(), self.graph.values.len());
        let like = Value { producer: Some(index), last_use: index, fate: Fate::Freed, ..like };
        self.graph.values.extend(widths.iter().map(|width| Value { width: *width, ..like }));
        let outputs: Vec<_> = (first..first + widths.len()).map(ValueId).collect();
        let (inputs, block) = (inputs.to_vec(), self.block());
        self.graph.nodes.push(Node { op, inputs, outputs: outputs.clone(), block, gates: false });
        outputs
    }

    /// Adds a node with one output.
    pub(super) fn single(&mut self, op: Op, inputs: &[ValueId], output: Value) -> ValueId {
        self.node(op, inputs, output, &[output.width])[0]
    }

    /// Returns the description of an activation with the rows of `x`.
    pub(super) fn activation(&self, x: ValueId, width: usize) -> Value {
        Value { width, f32: false, ..self.value(x) }
    }

    /// Returns the description of an f32 tensor with the rows of `x`.
    pub(super) fn exact(&self, x: ValueId, width: usize) -> Value {
        Value { width, f32: true, ..self.value(x) }
    }

    fn rows_of(&self, module: ModuleId) -> usize {
        self.graph.modules[module.0].shape[0]
    }

    /// Normalises each part of a row that is as wide as the weight of `module`.
    pub(super) fn norm(&mut self, module: ModuleId, x: ValueId) -> ValueId {
        self.norm_groups(Some(module), self.rows_of(module), self.spec.rms_norm_eps, x)
    }

    /// Normalises every `group` elements, without a weight.
    pub(super) fn bare_norm(&mut self, group: usize, x: ValueId) -> ValueId {
        self.norm_groups(None, group, self.spec.rms_norm_eps, x)
    }

    pub(super) fn norm_groups(
        &mut self,
        module: Option<ModuleId>,
        group: usize,
        eps: f64,
        x: ValueId,
    ) -> ValueId {
        self.single(Op::Norm { module, group, eps }, &[x], self.activation(x, self.value(x).width))
    }

    /// Normalises each of `parts` equal parts of a row, with a weight as wide as the row.
    pub(super) fn group_norm(&mut self, module: ModuleId, parts: usize, x: ValueId) -> ValueId {
        if parts == 1 {
            return self.norm(module, x);
        }
        let normed = self.bare_norm(self.value(x).width / parts, x);
        self.single(Op::ScaleColumns(module), &[normed], self.value(normed))
    }

    pub(super) fn projections(&mut self, modules: &[ModuleId], x: ValueId) -> Vec<ValueId> {
        let widths: Vec<_> = modules.iter().map(|module| self.rows_of(*module)).collect();
        self.node(Op::Projections(modules.to_vec()), &[x], self.activation(x, 0), &widths)
    }

    pub(super) fn linear(&mut self, module: ModuleId, x: ValueId) -> ValueId {
        self.single(Op::Linear(module), &[x], self.activation(x, self.rows_of(module)))
    }

    /// Computes the end of a layer.
    pub(super) fn finish(&mut self, output: LayerOutput) -> ValueId {
        match output {
            LayerOutput::Linear(module, x) => self.linear(module, x),
            LayerOutput::Value(y) => y,
        }
    }

    /// Adds the output of a layer to `sum`.
    pub(super) fn add_output(&mut self, sum: ValueId, output: LayerOutput) -> ValueId {
        match output {
            LayerOutput::Linear(module, x) => {
                self.single(Op::Linear(module), &[x, sum], self.exact(sum, self.value(sum).width))
            }
            LayerOutput::Value(y) => self.add(sum, y),
        }
    }

    pub(super) fn add(&mut self, a: ValueId, b: ValueId) -> ValueId {
        self.single(Op::Add, &[a, b], self.exact(a, self.value(a).width))
    }

    pub(super) fn scale(&mut self, x: ValueId, factor: f64) -> ValueId {
        self.single(Op::Scale(factor), &[x], self.exact(x, self.value(x).width))
    }

    /// Cuts each of `parts` equal parts of a row into pieces of these widths.
    pub(super) fn split(&mut self, x: ValueId, parts: usize, pieces: &[usize]) -> Vec<ValueId> {
        let widths: Vec<_> = pieces.iter().map(|piece| piece * parts).collect();
        self.node(Op::Split(parts), &[x], self.value(x), &widths)
    }

    pub(super) fn repeat(&mut self, x: ValueId, times: usize) -> ValueId {
        let value = self.value(x);
        self.single(Op::Repeat(times), &[x], Value { width: value.width * times, ..value })
    }

    /// Computes `function(g) · x`.
    pub(super) fn gate(&mut self, function: Gate, g: ValueId, x: ValueId) -> ValueId {
        self.single(Op::Gate(function), &[g, x], self.value(x))
    }

    /// Computes `function(x)`.
    pub(super) fn apply(&mut self, function: Gate, x: ValueId) -> ValueId {
        self.single(Op::Gate(function), &[x], self.value(x))
    }

    pub(super) fn recur(
        &mut self,
        kind: Recurrence,
        modules: &[ModuleId],
        inputs: &[ValueId],
    ) -> ValueId {
        let op = Op::Recur { state: self.graph.states.len(), kind, modules: modules.to_vec() };
        self.graph.states.push(kind);
        self.single(op, inputs, self.activation(inputs[0], kind.output_width()))
    }
}
