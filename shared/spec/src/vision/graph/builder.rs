//! Adds modules and nodes to the graph of a tower.

use super::{AxialRope, Axis, StoredWeight, TowerGraph};
use crate::model_spec::graph::live::Node;
use crate::model_spec::graph::op::Op;
use crate::model_spec::graph::tower_op::{PositionTable, TowerFunction, TowerNode, TowerOp};
use crate::model_spec::graph::view::{AnyNode, GraphRef};
use crate::model_spec::graph::wiring::{LayerOutput, Wiring, input};
use crate::model_spec::graph::{Value, ValueId};
use crate::model_spec::{ModuleId, ModuleRole, ModuleSpec};
use crate::vision::{TowerPart, VisionSpec};

/// Path of a module's parent, and the rest of its name.
pub(super) type Name<'a> = (&'a str, &'static str);

pub(super) struct Builder<'a> {
    pub(super) spec: &'a VisionSpec,
    pub(super) graph: TowerGraph,
    /// Part of the next modules.
    pub(super) part: TowerPart,
    /// Number in the names of the next modules, if they belong to a layer.
    pub(super) layer: Option<usize>,
}

impl Wiring for Builder<'_> {
    fn so_far(&self) -> GraphRef<'_> {
        GraphRef::from(&self.graph)
    }

    fn push_value(&mut self, value: Value) {
        self.graph.values.push(value);
    }

    fn push_node(&mut self, node: Node) {
        self.graph.nodes.push(AnyNode::Common(Box::new(node)));
    }
}

impl<'a> Builder<'a> {
    pub(super) fn new(spec: &'a VisionSpec) -> Self {
        let values = vec![input(spec.merge * spec.merge, spec.patch_values())];
        let graph = TowerGraph { values, ..TowerGraph::default() };
        Self { spec, graph, part: TowerPart::Tower, layer: None }
    }

    /// Ends the present block with `output`, and returns that.
    pub(super) fn end_block(&mut self, output: ValueId) -> ValueId {
        let block = self.block_until(output, 0);
        self.graph.blocks.push(block);
        output
    }

    pub(super) fn module(
        &mut self,
        (parent, rest): Name<'_>,
        role: ModuleRole,
        shape: &[usize],
        bias: bool,
    ) -> ModuleId {
        let module = ModuleSpec {
            name: format!("{parent}.{rest}"),
            leaf: rest.rsplit_once('.').map_or(rest, |(_, leaf)| leaf),
            gguf: "",
            block: self.layer,
            role,
            shape: shape.to_vec(),
            bias,
        };
        let name = module.weight_name();
        self.graph.stored.push(StoredWeight { name, shape: shape.to_vec(), transposed: false });
        self.graph.parts.push(self.part);
        self.graph.modules.push(module);
        ModuleId(self.graph.modules.len() - 1)
    }

    /// Records that transformers has the weight of `module` as a bare parameter of this shape.
    pub(super) fn store_bare(&mut self, module: ModuleId, shape: &[usize], transposed: bool) {
        let name = self.graph.modules[module.0].name.clone();
        self.graph.stored[module.0] = StoredWeight { name, shape: shape.to_vec(), transposed };
    }

    /// Declares a linear layer from the width of `x` to `out`.
    pub(super) fn linear_module(
        &mut self,
        name: Name<'_>,
        out: usize,
        bias: bool,
        x: ValueId,
    ) -> ModuleId {
        let shape = [out, self.value(x).width];
        self.module(name, ModuleRole::Linear, &shape, bias)
    }

    /// Declares and applies a linear layer.
    pub(super) fn dense(&mut self, name: Name<'_>, out: usize, bias: bool, x: ValueId) -> ValueId {
        let module = self.linear_module(name, out, bias, x);
        self.linear(module, x)
    }

    /// Declares the convolution whose kernel is a patch, with `frames` if it has three dimensions.
    pub(super) fn convolution(
        &mut self,
        name: Name<'_>,
        frames: Option<usize>,
        bias: bool,
    ) -> LayerOutput {
        let VisionSpec { hidden_size, patch_size, .. } = *self.spec;
        let module = self.linear_module(name, hidden_size, bias, ValueId::INPUT);
        self.graph.stored[module.0].shape =
            [hidden_size, 3].into_iter().chain(frames).chain([patch_size; 2]).collect();
        LayerOutput::Linear(module, ValueId::INPUT)
    }

    /// Adds `embedded` patches to the embeddings of their positions.
    pub(super) fn add_positions(
        &mut self,
        name: Name<'_>,
        table: PositionTable,
        embedded: LayerOutput,
    ) -> ValueId {
        let width = self.spec.hidden_size;
        let (rows, bare) = match table {
            PositionTable::Grid(side) | PositionTable::Interpolated(side) => (side * side, None),
            PositionTable::Axes(side) => (2 * side, Some([2, side, width])),
            PositionTable::AlternatingAxes(side) => (2 * side, Some([side, 2, width])),
        };
        let module = self.module(name, ModuleRole::Table, &[rows, width], false);
        if let Some(shape) = bare {
            self.store_bare(module, &shape, false);
        }
        let output = self.exact(ValueId::INPUT, width);
        let positions = self.own(TowerOp::Positions { module, table }, &[], output);
        self.add_output(positions, embedded)
    }

    /// Converts the first residual stream to f32.
    pub(super) fn widen(&mut self, x: ValueId) -> ValueId {
        self.scale(x, 1.0)
    }

    /// Adds a node whose operation only towers have.
    pub(super) fn own(&mut self, op: TowerOp, inputs: &[ValueId], like: Value) -> ValueId {
        let output = self.next_output(like);
        let node = TowerNode { op, inputs: inputs.to_vec(), output, block: self.block() };
        self.graph.nodes.push(AnyNode::Tower(node));
        output
    }

    pub(super) fn layer_norm(&mut self, name: Name<'_>, eps: f64, x: ValueId) -> ValueId {
        let width = self.value(x).width;
        let module = self.module(name, ModuleRole::Norm { unit_offset: false }, &[width], true);
        self.single(Op::LayerNorm { module, eps }, &[x], self.activation(x, width))
    }

    /// Applies an RMSNorm to every `group` elements.
    pub(super) fn rms_norm(
        &mut self,
        name: Name<'_>,
        group: usize,
        eps: f64,
        x: ValueId,
    ) -> ValueId {
        let module = self.module(name, ModuleRole::Norm { unit_offset: false }, &[group], false);
        self.norm_groups(Some(module), group, eps, x)
    }

    pub(super) fn apply(&mut self, function: TowerFunction, x: ValueId) -> ValueId {
        self.single(Op::Apply(function), &[x], self.value(x))
    }

    /// Limits `x` to the buffers of `parent` with these names.
    pub(super) fn clamp(&mut self, parent: &str, names: [&'static str; 2], x: ValueId) -> ValueId {
        let bounds = names.map(|name| {
            let module = self.module((parent, name), ModuleRole::Buffer, &[1], false);
            self.store_bare(module, &[], false);
            module
        });
        self.apply(TowerFunction::Clamp(bounds), x)
    }

    /// Puts the patches of each token side by side.
    pub(super) fn join_patches(&mut self, x: ValueId) -> ValueId {
        let value = self.value(x);
        let joined = Value { rows: 1, width: value.rows * value.width, ..value };
        self.own(TowerOp::JoinRows(value.rows), &[x], joined)
    }

    /// Reverses [`Wiring::split`] for pieces of one width.
    pub(super) fn join(&mut self, pieces: &[ValueId], parts: usize) -> ValueId {
        let piece = self.value(pieces[0]);
        self.own(TowerOp::Join(parts), pieces, Value { width: pieces.len() * piece.width, ..piece })
    }

    /// Returns `factor` times the mean of the patches of each token, in f32.
    pub(super) fn pool(&mut self, factor: f64, x: ValueId) -> ValueId {
        let Value { rows, width, .. } = self.value(x);
        let joined = self.join_patches(x);
        let sum = self.single(Op::SumParts(rows), &[joined], self.exact(joined, width));
        self.scale(sum, factor / rows as f64)
    }

    /// Adds a rotary embedding. Of the usual frequencies of a head, each entry of `axes` takes every
    /// second one, from the one with this number on.
    pub(super) fn add_rope(&mut self, theta: f64, axes: &[(Axis, usize)]) {
        let width = self.spec.head_dim;
        let mut frequencies = Vec::new();
        for &(axis, first) in axes {
            for index in (first..width / 2).step_by(2) {
                let exponent = (2 * index) as f32 / width as f32;
                frequencies.push((axis, (theta as f32).powf(exponent).recip()));
            }
        }
        self.graph.ropes.push(AxialRope { head_dim: 2 * frequencies.len(), frequencies });
    }
}
