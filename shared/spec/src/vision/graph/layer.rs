//! The transformer layers of a tower.
//!
//! ```text
//!   x ─┬─ norm ─ attention ─ (norm) ─(+)─┬─ norm ─ MLP ─ (norm) ─(+)─▶
//!      └──────────────────────────────┘  └────────────────────────┘
//! ```

use fleetune_basics::Activation;

use super::builder::{Builder, Name};
use crate::model_spec::ModuleId;
use crate::model_spec::graph::ValueId;
use crate::model_spec::graph::op::Op;
use crate::model_spec::graph::tower_op::{TowerAttention, TowerFunction, TowerOp};
use crate::model_spec::graph::view::AnyNode;
use crate::model_spec::graph::wiring::{LayerOutput, Wiring};
use crate::vision::VisionSpec;

/// The layers of a family, with the names of their modules.
#[derive(Clone, Copy, Debug)]
pub(super) struct Layers<'a> {
    /// Parent of the numbered layers.
    pub(super) path: &'a str,
    pub(super) norm: NormKind,
    /// Norms before attention and before the MLP.
    pub(super) norms: [&'static str; 2],
    /// Norms after them.
    pub(super) norms_after: Option<[&'static str; 2]>,
    pub(super) linears: Linears,
    /// Projections to queries, keys and values, or one to all.
    pub(super) qkv: &'static [&'static str],
    /// Norms of the heads of queries and keys. With them, values have a norm without weight, and scores
    /// are not scaled.
    pub(super) head_norms: Option<[&'static str; 2]>,
    pub(super) attention_output: &'static str,
    /// Layers that attend within whole views although the graph has windows.
    pub(super) full: &'a [usize],
    pub(super) mlp: Mlp,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum NormKind {
    Layer,
    Rms,
}

/// Form of the linear layers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Linears {
    Biased,
    Unbiased,
    /// Without bias, as the child `linear` of the named module.
    Wrapped,
    /// Likewise, and that module clamps input and output.
    Clipped,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Mlp {
    /// Up and down, with tanh GELU between them.
    Plain([&'static str; 2]),
    /// Gate, up and down.
    Gated(Activation, [&'static str; 3]),
}

impl Builder<'_> {
    /// Ends the embedding with `x`, and adds all layers. Returns the residual stream before each layer,
    /// and then after the last.
    pub(super) fn layers(&mut self, layers: &Layers<'_>, x: ValueId) -> Vec<ValueId> {
        let mut streams = vec![self.end_block(x)];
        for number in 0..self.spec.depth {
            self.layer = Some(number);
            let path = format!("{}.{number}", layers.path);
            let windowed = self.graph.window.is_some() && !layers.full.contains(&number);
            let x = self.connect(layers, &path, 0, streams[number], |builder, input| {
                builder.attention(layers, &path, windowed, input)
            });
            let x = self
                .connect(layers, &path, 1, x, |builder, input| builder.mlp(layers, &path, input));
            streams.push(self.end_block(x));
        }
        self.layer = None;
        streams
    }

    /// Adds `half`, which is between the norms with this `index`, to the residual stream `x`.
    fn connect(
        &mut self,
        layers: &Layers<'_>,
        path: &str,
        index: usize,
        x: ValueId,
        half: impl FnOnce(&mut Self, ValueId) -> LayerOutput,
    ) -> ValueId {
        let input = self.norm(layers.norm, (path, layers.norms[index]), x);
        let mut output = half(self, input);
        if let Some(names) = layers.norms_after {
            let y = self.finish(output);
            output = LayerOutput::Value(self.norm(layers.norm, (path, names[index]), y));
        }
        self.add_output(x, output)
    }

    /// Normalises whole rows with the tower's epsilon.
    pub(super) fn norm(&mut self, kind: NormKind, name: Name<'_>, x: ValueId) -> ValueId {
        let (width, eps) = (self.value(x).width, self.spec.eps);
        match kind {
            NormKind::Layer => self.layer_norm(name, eps, x),
            NormKind::Rms => self.rms_norm(name, width, eps, x),
        }
    }

    fn attention(
        &mut self,
        layers: &Layers<'_>,
        path: &str,
        windowed: bool,
        x: ValueId,
    ) -> LayerOutput {
        let VisionSpec { heads, head_dim, eps, .. } = *self.spec;
        let width = heads * head_dim;
        let mut qkv =
            self.project(layers.linears, path, layers.qkv, 3 * width / layers.qkv.len(), x);
        if let [all] = qkv[..] {
            qkv = self.split(all, 1, &[width; 3]);
        }
        for (index, id) in qkv[..2].iter_mut().enumerate() {
            if let Some(names) = layers.head_norms {
                *id = self.rms_norm((path, names[index]), head_dim, eps, *id);
            }
            *id = self.rotate(*id);
        }
        let mut scale = (head_dim as f64).powf(-0.5);
        if layers.head_norms.is_some() {
            qkv[2] = self.norm_groups(None, head_dim, eps, qkv[2]);
            scale = 1.0;
        }
        let op = TowerOp::Attention(TowerAttention { heads, head_dim, scale, windowed });
        let out = self.own(op, &qkv, self.value(qkv[0]));
        self.project_back(layers.linears, (path, layers.attention_output), out)
    }

    /// Rotates each head. With several rotary embeddings, each has its own piece of the head.
    fn rotate(&mut self, x: ValueId) -> ValueId {
        let widths: Vec<_> = self.graph.ropes.iter().map(|rope| rope.head_dim).collect();
        let heads = self.spec.heads;
        match widths.len() {
            0 => x,
            1 => self.single(Op::Rotate(0), &[x], self.value(x)),
            _ => {
                let mut pieces = self.split(x, heads, &widths);
                for (rope, piece) in pieces.iter_mut().enumerate() {
                    *piece = self.single(Op::Rotate(rope), &[*piece], self.value(*piece));
                }
                self.join(&pieces, heads)
            }
        }
    }

    fn mlp(&mut self, layers: &Layers<'_>, path: &str, x: ValueId) -> LayerOutput {
        let (inputs, down) = match layers.mlp {
            Mlp::Plain([up, down]) => (vec![up], down),
            Mlp::Gated(_, [gate, up, down]) => (vec![gate, up], down),
        };
        let (first, width) = (self.graph.nodes.len(), self.spec.intermediate_size);
        let projected = self.project(layers.linears, path, &inputs, width, x);
        for node in &mut self.graph.nodes[first..] {
            if let AnyNode::Common(node) = node {
                node.gates = matches!(node.op, Op::Projections(_));
            }
        }
        let inner = match layers.mlp {
            Mlp::Plain(_) => self.apply(TowerFunction::GeluTanh, projected[0]),
            Mlp::Gated(activation, _) => {
                self.single(Op::Gated(activation), &projected, self.value(projected[0]))
            }
        };
        self.project_back(layers.linears, (path, down), inner)
    }

    /// Applies the linear layers with these `names` to `x`. Each has `out` outputs.
    fn project(
        &mut self,
        form: Linears,
        path: &str,
        names: &[&'static str],
        out: usize,
        x: ValueId,
    ) -> Vec<ValueId> {
        if form == Linears::Clipped {
            return names.iter().map(|name| self.clipped((path, *name), out, x)).collect();
        }
        let modules: Vec<_> =
            names.iter().map(|name| self.declare(form, (path, *name), out, x)).collect();
        self.projections(&modules, x)
    }

    /// Declares the linear layer from `x` to the width of the residual stream.
    fn project_back(&mut self, form: Linears, name: Name<'_>, x: ValueId) -> LayerOutput {
        let out = self.spec.hidden_size;
        if form == Linears::Clipped {
            return LayerOutput::Value(self.clipped(name, out, x));
        }
        LayerOutput::Linear(self.declare(form, name, out, x), x)
    }

    fn clipped(&mut self, name: Name<'_>, out: usize, x: ValueId) -> ValueId {
        let wrapper = format!("{}.{}", name.0, name.1);
        let x = self.clamp(&wrapper, ["input_min", "input_max"], x);
        let module = self.declare(Linears::Clipped, name, out, x);
        let y = self.projections(&[module], x)[0];
        self.clamp(&wrapper, ["output_min", "output_max"], y)
    }

    fn declare(&mut self, form: Linears, name: Name<'_>, out: usize, x: ValueId) -> ModuleId {
        match form {
            Linears::Biased | Linears::Unbiased => {
                self.linear_module(name, out, form == Linears::Biased, x)
            }
            Linears::Wrapped | Linears::Clipped => {
                let wrapper = format!("{}.{}", name.0, name.1);
                self.linear_module((wrapper.as_str(), "linear"), out, false, x)
            }
        }
    }
}
