//! The backward half of a walk.

use fleetune_shared::model_spec::ModuleId;
use fleetune_shared::model_spec::graph::ValueId;
use fleetune_shared::model_spec::graph::live::Node;
use fleetune_shared::model_spec::graph::op::Op;
use fleetune_shared::vision::{NodeRef, TowerNode, TowerOp};
use fleetune_shared::{Device, SavedActivations};

use super::gradients::{Gradient, Gradients};
use super::{Usage, Walk, kernels, linear};
use crate::F32;

/// Dtype of the gradients that a node computes for its inputs.
#[derive(Clone, Copy)]
enum Terms {
    /// This many bytes per element.
    Of(u64),
    /// That of each input.
    LikeInputs,
}

impl Walk<'_> {
    /// Replaces each output by its gradient. The backward pass computes those of the `wanted` values.
    pub(crate) fn reverse(&mut self, wanted: Vec<bool>) {
        let pass = self.pass;
        self.gradients = Gradients::new(wanted);
        for output in pass.graph.outputs() {
            self.set(output, 0);
            let dy = self.gradients.allocate(pass.elements(output), F32);
            self.gradients.put(output, dy);
        }
    }

    /// Runs the backward pass of the next block, of which the forward pass kept `kept`. Returns its peak.
    pub(crate) fn backward(&mut self, block: usize, kept: SavedActivations) -> Usage {
        self.peak = Usage::default();
        let graph = self.pass.graph;
        if kept == SavedActivations::Input {
            self.recompute(block);
        }
        for index in graph.blocks[block].nodes.clone().rev() {
            let node = graph.node(index);
            if !node.reads_output_backward() {
                node.outputs().iter().for_each(|id| self.set(*id, 0));
            }
            let dys: Vec<_> =
                node.outputs().iter().filter_map(|id| self.gradients.take(*id)).collect();
            if !dys.is_empty() {
                let read = node.inputs().iter().take(node.inputs_read_backward());
                read.for_each(|id| self.restore(*id));
                match node {
                    NodeRef::Common(node) => self.differentiate(node, dys),
                    NodeRef::Tower(node) => self.differentiate_tower(node, dys),
                }
            }
            node.outputs().iter().for_each(|id| self.set(*id, 0));
            self.save(index, 0);
        }
        self.peak
    }

    /// Derives the gradients of a node's inputs from those of its outputs, `dys`.
    fn differentiate(&mut self, node: &Node, mut dys: Vec<Gradient>) {
        let (pass, number) = (self.pass, self.pass.number);
        // A fourth input is that of an indexer, which passes no gradient back.
        let inputs = &node.inputs[..node.inputs.len().min(3)];
        let (y, given) = (node.outputs[0], self.gradients.number(&dys[0]));
        let dy_as = |to| pass.converted(y, given, to);
        let (terms, temporary) = match &node.op {
            Op::Projections(modules) => return self.projections(node, modules, dys),
            Op::Linear(module) => return self.linear(node, *module, dys.remove(0), 0),
            Op::Experts { module, .. } => {
                return self.linear(node, *module, dys.remove(0), kernels::experts(pass, *module));
            }
            Op::Norm { .. } => return self.norm(inputs[0], dys.remove(0), 0),
            Op::LayerNorm { module, .. } => {
                // The gradient of the weight reads the normalised rows, which come with their statistics.
                let normed = F32 * (pass.elements(y) + 2 * pass.rows(y));
                let temporary = if pass.tuning(*module).is_trained { normed } else { 0 };
                return self.norm(inputs[0], dys.remove(0), temporary);
            }
            Op::Apply(_) => (Terms::Of(given), 0),
            Op::Positions(_) => (Terms::Of(F32), dy_as(F32)),
            Op::Add => {
                for id in inputs {
                    let term = self.gradients.share(&dys[0]);
                    self.add(*id, term);
                }
                return self.gradients.release(dys.remove(0));
            }
            Op::ScaleColumns(_) | Op::Rotate(_) => {
                let dx = self.gradients.owned(dys.remove(0));
                return self.add(inputs[0], dx);
            }
            Op::Scale(_) | Op::ScaleBy(_) => (Terms::Of(F32), dy_as(F32)),
            Op::Split(_) => {
                let numbers = || dys.iter().map(|dy| self.gradients.number(dy));
                let least = numbers().min().unwrap_or(F32);
                let pieces = node.outputs.iter().zip(numbers());
                (Terms::Of(least), pieces.map(|(id, own)| pass.converted(*id, own, least)).sum())
            }
            Op::Repeat(_) => (Terms::Of(F32), pass.elements(inputs[0]) * given),
            Op::SumParts(_) => (Terms::Of(given), 0),
            Op::Dots(_) | Op::Xielu(_) => (Terms::LikeInputs, 0),
            Op::Gated(_) if pass.device == Device::Cuda => {
                // The gradient of `up` takes the place of that of the output. Where the engine fuses this node
                // with the layer after it, the peak is that of the layer.
                self.reach(dy_as(number));
                self.gradients.release(dys.remove(0));
                (Terms::Of(number), pass.as_activation(inputs[1]))
            }
            Op::Gated(_) => (Terms::Of(number), dy_as(number) + pass.as_activation(inputs[1])),
            Op::Gate(_) => (Terms::LikeInputs, dy_as(pass.number_of(y))),
            Op::Attention(op) => {
                let sums = pass.tokens * op.heads as u64 * F32;
                let mask = kernels::mask_copy(pass, kernels::indexer(pass, op).saved);
                (Terms::Of(number), dy_as(number) + sums + mask + kernels::attention(pass, inputs))
            }
            Op::Recur { kind, .. } => {
                let gathered = kernels::gathered_rows(pass, *kind, true);
                (
                    Terms::LikeInputs,
                    dy_as(number) + gathered + kernels::recurrence_backward(pass, *kind),
                )
            }
            // The rows of padding are removed from a copy.
            Op::Lookup { .. } => (Terms::Of(F32), dy_as(F32) + pass.bytes(y)),
            Op::Route { .. } => (Terms::Of(F32), kernels::routing(pass, inputs[0], y).temporary),
            Op::Dispatch(_) => (Terms::Of(F32), 0),
            Op::Combine(_) => (Terms::Of(number), 0),
        };
        self.add_terms(inputs, dys, terms, temporary);
    }

    /// Computes [`Self::differentiate`] for a node that only towers have.
    fn differentiate_tower(&mut self, node: &TowerNode, mut dys: Vec<Gradient>) {
        let pass = self.pass;
        let given = self.gradients.number(&dys[0]);
        let (number, temporary) = match node.op {
            TowerOp::Subtract(_) | TowerOp::JoinRows(_) => {
                let dx = self.gradients.owned(dys.remove(0));
                return self.add(node.inputs[0], dx);
            }
            TowerOp::Positions { .. } | TowerOp::Join(_) => (given, 0),
            TowerOp::Attention(op) => {
                let sums = pass.rows(node.output) * op.heads as u64 * F32;
                let rounded = pass.converted(node.output, given, pass.number);
                (pass.number, rounded + sums + kernels::attention(pass, &node.inputs))
            }
        };
        self.add_terms(&node.inputs, dys, Terms::Of(number), temporary);
    }

    /// Runs the backward pass of a norm, which adds to the gradient of `x` in place.
    fn norm(&mut self, x: ValueId, dy: Gradient, temporary: u64) {
        let dx = self.sum_of(x, self.pass.number_of(x));
        self.reach(temporary);
        self.gradients.release(dy);
        self.gradients.put(x, dx);
    }

    /// Replaces `dys` by a new term of the gradient of each input.
    fn add_terms(&mut self, inputs: &[ValueId], dys: Vec<Gradient>, terms: Terms, temporary: u64) {
        let pass = self.pass;
        let allocate = |id: &ValueId| {
            let number = if let Terms::Of(number) = terms { number } else { pass.number_of(*id) };
            self.gradients.allocate(pass.elements(*id), number)
        };
        let dxs: Vec<_> = inputs.iter().map(allocate).collect();
        self.reach(temporary);
        dys.into_iter().for_each(|dy| self.gradients.release(dy));
        inputs.iter().zip(dxs).for_each(|(id, dx)| self.add(*id, dx));
    }

    /// Runs the backward pass of layers with one input, whose gradient is summed in f32.
    fn projections(&mut self, node: &Node, modules: &[ModuleId], dys: Vec<Gradient>) {
        let (pass, x) = (self.pass, node.inputs[0]);
        let dx = self.gradients.wants(x).then(|| {
            let sum = self.sum_of(x, F32);
            self.reach(pass.converted(x, self.gradients.number(&sum), F32));
            self.gradients.release(sum);
            self.gradients.allocate(pass.elements(x), F32)
        });
        for ((module, y), dy) in modules.iter().zip(&node.outputs).zip(dys) {
            let rounded = pass.converted(*y, self.gradients.number(&dy), pass.number);
            self.reach(rounded + linear::backward(pass, *module, x, *y));
            self.gradients.release(dy);
        }
        dx.into_iter().for_each(|dx| self.gradients.put(x, dx));
    }

    /// Runs the backward pass of one layer, whose kernels need `scratch` bytes. A second input is a term
    /// of the output.
    fn linear(&mut self, node: &Node, module: ModuleId, dy: Gradient, scratch: u64) {
        let (pass, x, y) = (self.pass, node.inputs[0], node.outputs[0]);
        let rounded = pass.converted(y, self.gradients.number(&dy), pass.number);
        let elements = if self.gradients.wants(x) { pass.elements(x) } else { 0 };
        let dx = self.gradients.allocate(elements, pass.number);
        self.reach(rounded + linear::backward(pass, module, x, y) + scratch);
        match node.inputs.get(1) {
            Some(sum) => self.add(*sum, dy),
            None => self.gradients.release(dy),
        }
        self.add(x, dx);
    }

    /// Takes the gradient of `id` so far for changes in place, or zeros with `number` bytes each.
    fn sum_of(&mut self, id: ValueId, number: u64) -> Gradient {
        match self.gradients.take(id) {
            Some(sum) => self.gradients.owned(sum),
            None => self.gradients.allocate(self.pass.elements(id), number),
        }
    }

    /// Adds `term` to the gradient of `id`.
    fn add(&mut self, id: ValueId, term: Gradient) {
        let Some(sum) = self.gradients.take(id) else { return self.gradients.put(id, term) };
        let sum = self.gradients.owned(sum);
        self.reach(0);
        self.gradients.release(term);
        self.gradients.put(id, sum);
    }
}
