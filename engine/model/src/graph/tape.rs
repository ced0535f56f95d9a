//! Runs the blocks of a training pass, and holds what lies between its forward and backward half.

use fleetune_compute::ops::Routes;
use fleetune_compute::tensor::Tensor;
use fleetune_spec::model_spec::graph::live::Node;
use fleetune_spec::model_spec::graph::op::Op;
use fleetune_spec::model_spec::graph::{Fate, ValueId};
use fleetune_spec::vision::{GraphRef, NodeRef};
use fleetune_spec::{SavedActivations, progress};

use super::backward::Backward;
use super::forward::{self, Saved};
use super::gated_linear::GatedLinear;
use super::gated_projections::GatedProjections;
use super::gradients::{Gradients, owned};
use super::host_inputs::HostInputs;
use super::values::Values;
use crate::Result;
use crate::context::ForwardContext;
use crate::layers::linear::Linear;
use crate::parameters::{Parameters, Weights};

/// Tensors of a forward pass.
pub(crate) struct Tape<'a> {
    pass: &'a ForwardContext<'a>,
    graph: GraphRef<'a>,
    values: Values,
    /// Saved results of each node.
    saved: Vec<Saved>,
    /// Place of the inputs of recomputed blocks, if they are offloaded.
    host: Option<HostInputs>,
}

impl<'a> Tape<'a> {
    /// Starts a pass with the graph's input `x`: the scaled embeddings, or a tower's patches.
    pub(crate) fn new(pass: &'a ForwardContext<'a>, x: Tensor) -> Self {
        let graph = pass.graph;
        let saved = graph.nodes().map(|_| Saved::Nothing).collect();
        Self { pass, graph, values: Values::new(graph, x), saved, host: None }
    }

    /// Makes blocks that keep only their input keep it in `host`.
    pub(crate) fn offloading(self, host: Option<HostInputs>) -> Self {
        Self { host, ..self }
    }

    /// Computes the next block, and keeps `kept` of it for a backward pass. `routed` sees the logits and the
    /// choice of each router.
    pub(crate) fn forward(
        &mut self,
        weights: Weights<'_>,
        block: usize,
        kept: Option<SavedActivations>,
        routed: &mut dyn FnMut(&Tensor, &Routes) -> Result<()>,
    ) -> Result<()> {
        fleetune_compute::memory::check()?;
        let graph = self.graph;
        weights.base.fetch(graph.blocks[block].modules.clone())?;
        let nodes = graph.blocks[block].nodes.clone();
        let keeps = |id| kept.is_some_and(|it| graph.keeps(id, it));
        // The node that has run together with the one before it.
        let mut computed = None;
        for index in nodes.clone() {
            if let Some(fused) = GatedProjections::starting_at(self.pass, weights, block, index) {
                self.saved[index] = fused.forward(self.pass, weights, &mut self.values, keeps)?;
                computed = Some(index + 1);
            } else if computed != Some(index) {
                self.run(weights, index)?;
            }
            if let Saved::Routing(routing) = &self.saved[index] {
                routed(&self.values.get(graph.node(index).inputs()[0])?, routing)?;
            }
            self.values.free_after(graph, index, keeps);
        }
        for index in nodes.filter(|it| !kept.is_some_and(|kept| graph.node(*it).is_kept(kept))) {
            self.saved[index] = Saved::Nothing;
        }
        if kept == Some(SavedActivations::Input)
            && let (Some(host), Some(input)) = (&self.host, graph.offloadable_input(block))
        {
            self.values.insert(input, host.store(block, &self.values.get(input)?)?);
        }
        progress::advance();
        Ok(())
    }

    /// Computes what the backward pass of `block` reads, from the block's input.
    fn recompute(
        &mut self,
        weights: Weights<'_>,
        gradients: &Gradients,
        block: usize,
    ) -> Result<()> {
        let graph = self.graph;
        let closing = graph.closing_linear(block);
        // Their backward pass computes what it reads of them.
        let fused = closing.and_then(|(last, _)| {
            GatedLinear::ending_at(self.pass, weights, gradients, last).map(|_| [last - 1, last])
        });
        self.values.free(graph.blocks[block].output);
        if let (Some(_), Some(input)) = (&self.host, graph.offloadable_input(block)) {
            self.values.insert(input, self.values.get(input)?.copy()?);
        }
        for index in graph.blocks[block].nodes.clone() {
            let (mut read_next, is_fused) = (None, fused.is_some_and(|it| it.contains(&index)));
            if let Some((_, module)) = closing.filter(|(last, _)| *last == index && !is_fused) {
                let input = *read_next.insert(graph.node(index).inputs()[0]);
                let x = self.pass.ops.as_activation(&self.values.get(input)?)?;
                let saved = Linear(module).saved(self.pass, weights, &x)?;
                self.saved[index] = Saved::Linears(vec![saved]);
            } else if !is_fused {
                self.run(weights, index)?;
            }
            let keeps = |id| graph.keeps(id, SavedActivations::Everything) || read_next == Some(id);
            self.values.free_after(graph, index, keeps);
        }
        progress::advance();
        Ok(())
    }

    /// Returns the output of `block`, which was computed last. It may be added to in place, and is f32
    /// unless the block ends with a norm.
    pub(crate) fn block_output(&self, block: usize) -> Result<Tensor> {
        self.values.get(self.graph.blocks[block].output)
    }

    /// Takes the graph's further outputs, which [`GraphRef::outputs`] lists after the first.
    pub(crate) fn further_outputs(&mut self) -> Result<Vec<Tensor>> {
        self.graph.outputs().skip(1).map(|id| self.values.take(id)).collect()
    }

    /// Takes the output of the last block.
    pub(crate) fn output(&mut self) -> Result<Tensor> {
        self.values.take(self.graph.output())
    }

    /// Starts the backward pass with the gradient of [`Self::output`]. It computes the gradients of the
    /// `wanted` values; `balance` is that of [`Routes::backward`].
    pub(crate) fn reverse(
        self,
        wanted: Vec<bool>,
        dy: Tensor,
        balance: Option<Tensor>,
    ) -> Result<ReverseTape<'a>> {
        let mut gradients = Gradients::new(wanted);
        gradients.add(self.pass.ops, self.graph.output(), dy)?;
        Ok(ReverseTape { tape: self, gradients, balance })
    }

    /// Computes one node, whose inputs exist.
    fn run(&mut self, weights: Weights<'_>, index: usize) -> Result<()> {
        let node = self.graph.node(index);
        let inputs = self.values.all(node.inputs())?;
        if let NodeRef::Common(Node { op: Op::Rotate(_), .. }) = node {
            self.values.free(node.inputs()[0]);
        }
        let (outputs, saved) = forward::node(self.pass, weights, node, &inputs, &self.saved)?;
        self.values.set(node, outputs);
        self.saved[index] = saved;
        Ok(())
    }

    /// Computes a value again unless it exists.
    fn restore(&mut self, weights: Weights<'_>, id: ValueId) -> Result<()> {
        let Some(index) = self.graph.values[id.0].producer.filter(|_| !self.values.has(id)) else {
            return Ok(());
        };
        let inputs = self.graph.node(index).inputs();
        let missing: Vec<_> = inputs.iter().copied().filter(|id| !self.values.has(*id)).collect();
        missing.iter().try_for_each(|id| self.restore(weights, *id))?;
        self.run(weights, index)?;
        // Only the results of products are worth their memory until they are needed.
        let cheap = missing.into_iter().filter(|id| self.graph.values[id.0].fate != Fate::Kept);
        cheap.for_each(|id| self.values.free(id));
        Ok(())
    }
}

/// A [`Tape`] in its backward pass.
pub(crate) struct ReverseTape<'a> {
    tape: Tape<'a>,
    gradients: Gradients,
    balance: Option<Tensor>,
}

impl ReverseTape<'_> {
    /// Adds to the gradients of the trainable parameters in the next block, of which the forward pass kept
    /// `kept`. Operations that no such gradient depends on are left out.
    pub(crate) fn backward(
        &mut self,
        parameters: &mut Parameters,
        block: usize,
        kept: SavedActivations,
    ) -> Result<()> {
        fleetune_compute::memory::check()?;
        let graph = self.tape.graph;
        parameters.base.fetch(graph.blocks[block].modules.clone())?;
        if kept == SavedActivations::Input {
            self.tape.recompute(parameters.weights(), &self.gradients, block)?;
        }
        for index in graph.blocks[block].nodes.clone().rev() {
            self.node(parameters, index)?;
        }
        progress::advance();
        Ok(())
    }

    /// Adds the gradients of [`Tape::further_outputs`], before the first block's backward pass.
    pub(crate) fn add_further_gradients(&mut self, dys: Vec<Tensor>) -> Result<()> {
        let (ops, outputs) = (self.tape.pass.ops, self.tape.graph.outputs().skip(1));
        outputs.zip(dys).try_for_each(|(id, dy)| self.gradients.add(ops, id, dy))
    }

    /// Returns the gradient of the output of `block`, whose backward pass is next, if it is wanted. It
    /// must not be changed.
    pub(crate) fn block_gradient(&self, block: usize) -> Option<Tensor> {
        self.gradients.get(self.tape.graph.blocks[block].output)
    }

    /// Takes the gradient of the scaled embeddings, if it is wanted.
    pub(crate) fn input_gradient(mut self) -> Result<Option<Tensor>> {
        self.gradients.take(ValueId::INPUT).map(owned).transpose()
    }

    fn node(&mut self, parameters: &mut Parameters, index: usize) -> Result<()> {
        let Self { tape, gradients, balance } = self;
        let node = tape.graph.node(index);
        let output = node.reads_output_backward().then(|| tape.values.get(node.outputs()[0]));
        node.outputs().iter().for_each(|id| tape.values.free(*id));
        let mut dys: Vec<_> = node.outputs().iter().filter_map(|id| gradients.take(*id)).collect();
        let fused = GatedLinear::ending_at(tape.pass, parameters.weights(), gradients, index);
        if let Some((fused, dy)) = fused.and_then(|it| Some((it, dys.pop()?))) {
            fused.operands.iter().try_for_each(|id| tape.restore(parameters.weights(), *id))?;
            let kept = (&mut tape.values, &tape.saved[index]);
            fused.backward(tape.pass, parameters, kept, gradients, dy)?;
        } else if !dys.is_empty() {
            let read = &node.inputs()[..node.inputs().len().min(node.inputs_read_backward())];
            read.iter().try_for_each(|id| tape.restore(parameters.weights(), *id))?;
            let mut tensors = tape.values.all(read)?;
            tensors.extend(output.transpose()?);
            let (pass, saved, balance) = (tape.pass, &tape.saved, balance.as_ref());
            Backward { pass, parameters, gradients, saved, balance }.node(index, &tensors, dys)?;
        }
        tape.saved[index] = Saved::Nothing;
        Ok(())
    }
}
