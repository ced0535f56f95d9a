//! Hyper-connections: several residual streams side by side in one tensor.

use fleetune_basics::Gate;

use super::ValueId;
use super::builder::{Builder, Parent};
use super::op::Op;
use super::wiring::{LayerOutput, Wiring};
use crate::model_spec::Streams;

impl Builder<'_> {
    /// Returns the number of residual streams.
    pub(super) fn streams(&self) -> usize {
        self.spec.features.streams.map_or(1, |streams| streams.count)
    }

    /// Starts every stream with the embeddings `x`.
    pub(super) fn open_streams(&mut self, x: ValueId) -> ValueId {
        self.spec.features.streams.map_or(x, |streams| self.repeat(x, streams.count))
    }

    /// Mixes the streams into one.
    pub(super) fn close_streams(&mut self, x: ValueId) -> ValueId {
        let parent = Parent::Model("hyper_connection_mixer");
        if self.spec.features.streams.is_some() { self.mix_streams(parent, x).0 } else { x }
    }

    /// Adds `layer` of a mix of the streams `x` to each of them, with a weight between 0 and 2.
    pub(super) fn connect_streams(
        &mut self,
        path: &str,
        x: ValueId,
        layer: impl FnOnce(&mut Self, ValueId) -> LayerOutput,
    ) -> ValueId {
        let (parent, count) = (Parent::Block(path), self.streams());
        let (input, normed) = self.mix_streams(parent, x);
        let inject = self.linear_module(
            parent,
            ("block_inject_weight", ""),
            [count, self.value(x).width],
            false,
        );
        let weights = self.projections(&[inject], normed)[0];
        let weights = self.scale(weights, 1.0 / count as f64);
        let output = layer(self, input);
        let y = self.finish(output);
        let y = self.scale(y, 2.0);
        let copies = self.repeat(y, count);
        let terms = self.gate(Gate::Sigmoid, weights, copies);
        self.add(x, terms)
    }

    /// Returns the gated mean of the normalised streams, and these.
    fn mix_streams(&mut self, parent: Parent<'_>, x: ValueId) -> (ValueId, ValueId) {
        let Streams { count, rank } =
            self.spec.features.streams.unwrap_or(Streams { count: 1, rank: 1 });
        let (width, share) = (self.value(x).width, 1.0 / count as f64);
        let norm = self.norm_module(parent, ("hc_norm", ""), width);
        let normed = self.group_norm(norm, count, x);
        let down = self.linear_module(parent, ("input_mix_weight_down", ""), [rank, width], false);
        let up = self.linear_module(parent, ("input_mix_weight_up", ""), [width, rank], false);
        let low = self.projections(&[down], normed)[0];
        let low = self.scale(low, share);
        let low = self.apply(Gate::Silu, low);
        let gates = self.linear(up, low);
        let gated = self.gate(Gate::Sigmoid, gates, normed);
        let sum = self.single(Op::SumParts(count), &[gated], self.exact(x, width / count));
        (self.scale(sum, share), normed)
    }
}
