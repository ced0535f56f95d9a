//! Adds modules and nodes to the graph of a text model.

use fleetune_basics::{Gate, Recurrence};

use super::live::{Graph, Node};
use super::op::Op;
use super::view::GraphRef;
use super::wiring::{Wiring, input};
use super::{Value, ValueId};
use crate::model_spec::gpt_form::GptForm;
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

pub(super) struct Builder<'a> {
    pub(super) spec: &'a ModelSpec,
    pub(super) names: &'static Names,
    pub(super) gpt: Option<GptForm>,
    pub(super) graph: Graph,
    /// Keys, values and cache of each earlier block with attention of its own.
    pub(super) keys: Vec<(usize, [ValueId; 2], usize)>,
}

impl Wiring for Builder<'_> {
    fn so_far(&self) -> GraphRef<'_> {
        GraphRef::from(&self.graph)
    }

    fn push_value(&mut self, value: Value) {
        self.graph.values.push(value);
    }

    fn push_node(&mut self, node: Node) {
        self.graph.nodes.push(node);
    }
}

impl<'a> Builder<'a> {
    pub(super) fn new(spec: &'a ModelSpec) -> Self {
        let graph = Graph { values: vec![input(1, spec.hidden_size)], ..Graph::default() };
        Self { spec, names: spec.names(), gpt: spec.gpt_form(), graph, keys: Vec::new() }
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

    /// Declares a norm of the family's usual kind.
    pub(super) fn norm_module(&mut self, parent: Parent<'_>, name: Name, width: usize) -> ModuleId {
        let role = ModuleRole::Norm { unit_offset: self.spec.norm_unit_offset };
        self.module(parent, name, role, &[width], self.gpt.is_some())
    }

    pub(super) fn vector(&mut self, parent: Parent<'_>, name: Name, width: usize) -> ModuleId {
        self.module(parent, name, ModuleRole::Vector, &[width], false)
    }

    /// Normalises each part of a row that is as wide as the weight of `module`. A norm with a bias is a
    /// LayerNorm of the whole row.
    pub(super) fn norm(&mut self, module: ModuleId, x: ValueId) -> ValueId {
        let (width, eps) = (self.rows_of(module), self.spec.rms_norm_eps);
        if self.graph.modules[module.0].bias {
            return self.single(Op::LayerNorm { module, eps }, &[x], self.activation(x, width));
        }
        self.norm_groups(Some(module), width, eps, x)
    }

    /// Normalises every `group` elements, without a weight.
    pub(super) fn bare_norm(&mut self, group: usize, x: ValueId) -> ValueId {
        self.norm_groups(None, group, self.spec.rms_norm_eps, x)
    }

    /// Normalises each of `parts` equal parts of a row, with a weight as wide as the row.
    pub(super) fn group_norm(&mut self, module: ModuleId, parts: usize, x: ValueId) -> ValueId {
        if parts == 1 {
            return self.norm(module, x);
        }
        let normed = self.bare_norm(self.value(x).width / parts, x);
        self.single(Op::ScaleColumns(module), &[normed], self.value(normed))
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
