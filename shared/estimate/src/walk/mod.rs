//! Memory of the passes over a model's graph. A walk creates and frees tensors in the order of the
//! engine's tape, and counts their bytes instead of computing them.
//!
//! ```text
//!   Pass ─▶ Walk ─ forward(block) … ─ backward(block) … ─▶ Usage at the peak of each
//!                       └─ linear, kernels: what an operation needs beside its inputs and outputs
//! ```

mod backward;
mod gradients;
mod kernels;
mod linear;
mod pass;
mod work;

use fleetune_shared::SavedActivations;
use fleetune_shared::model_spec::graph::live::Node;
use fleetune_shared::model_spec::graph::op::Op;
use fleetune_shared::model_spec::graph::{Fate, ValueId};
use fleetune_shared::vision::{NodeRef, TowerNode, TowerOp};

use self::gradients::Gradients;
pub(crate) use self::pass::{Pass, Tuning};
use crate::F32;

/// Bytes at one moment of a pass.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Usage {
    /// Values of the graph, and what nodes keep for their backward pass.
    pub(crate) activations: u64,
    /// Gradients of values, and temporary memory of one operation.
    pub(crate) workspace: u64,
}

impl Usage {
    pub(crate) fn total(self) -> u64 {
        self.activations + self.workspace
    }
}

/// Bytes that the forward pass of a node needs beside its inputs and outputs.
#[derive(Clone, Copy, Debug, Default)]
struct Extra {
    /// Kept for the backward pass.
    saved: u64,
    /// Freed when the node is done.
    temporary: u64,
}

/// The tensors that exist at a moment of a pass.
pub(crate) struct Walk<'a> {
    pass: &'a Pass<'a>,
    /// Bytes by [`ValueId`]; 0 for a value that does not exist.
    values: Vec<u64>,
    /// Bytes that each node keeps for its backward pass.
    saved: Vec<u64>,
    /// Sum of `values` and `saved`.
    activations: u64,
    gradients: Gradients,
    /// Largest usage in the present block.
    peak: Usage,
}

impl<'a> Walk<'a> {
    /// Starts a pass with the embeddings.
    pub(crate) fn new(pass: &'a Pass<'a>) -> Self {
        let mut walk = Self::beside_input(pass);
        walk.set(ValueId::INPUT, pass.bytes(ValueId::INPUT));
        walk
    }

    /// Starts a pass whose input is held and counted by the caller.
    pub(crate) fn beside_input(pass: &'a Pass<'a>) -> Self {
        Self {
            pass,
            values: vec![0; pass.graph.values.len()],
            saved: vec![0; pass.graph.node_count()],
            activations: 0,
            gradients: Gradients::default(),
            peak: Usage::default(),
        }
    }

    /// Returns the bytes of the activations that exist now.
    pub(crate) fn activations(&self) -> u64 {
        self.activations
    }

    /// Runs the next block and keeps `kept` of it. Returns its peak.
    pub(crate) fn forward(&mut self, block: usize, kept: Option<SavedActivations>) -> Usage {
        self.peak = Usage::default();
        let graph = self.pass.graph;
        let nodes = graph.blocks[block].nodes.clone();
        for index in nodes.clone() {
            self.run(index);
            self.free_after(index, |id| kept.is_some_and(|kept| graph.keeps(id, kept)));
        }
        for index in nodes.filter(|it| !kept.is_some_and(|kept| graph.node(*it).is_kept(kept))) {
            self.save(index, 0);
        }
        if let (Some(SavedActivations::Input), Some(input)) = (kept, self.pass.offloaded(block)) {
            self.set(input, 0);
        }
        self.peak
    }

    /// Computes what the backward pass of `block` reads, from the block's input.
    fn recompute(&mut self, block: usize) {
        let graph = self.pass.graph;
        let closing = graph.closing_linear(block);
        self.set(graph.blocks[block].output, 0);
        if let Some(input) = self.pass.offloaded(block) {
            self.set(input, self.pass.bytes(input));
        }
        for index in graph.blocks[block].nodes.clone() {
            let mut read_next = None;
            match (graph.node(index), closing) {
                (NodeRef::Common(node), Some((last, module))) if last == index => {
                    read_next = Some(node.inputs[0]);
                    let Extra { saved, temporary } = linear::forward(self.pass, node, &[module]);
                    self.save(index, saved);
                    self.reach(temporary);
                }
                _ => self.run(index),
            }
            let keeps = |id| graph.keeps(id, SavedActivations::Everything) || read_next == Some(id);
            self.free_after(index, keeps);
        }
    }

    /// Frees the values that the node `index` uses last, except those that `keeps` accepts.
    fn free_after(&mut self, index: usize, keeps: impl Fn(ValueId) -> bool) {
        let graph = self.pass.graph;
        let node = graph.node(index);
        for id in node.inputs().iter().chain(node.outputs()) {
            if graph.values[id.0].last_use == index && !keeps(*id) {
                self.set(*id, 0);
            }
        }
    }

    fn set(&mut self, id: ValueId, bytes: u64) {
        self.activations = self.activations + bytes - self.values[id.0];
        self.values[id.0] = bytes;
    }

    fn save(&mut self, node: usize, bytes: u64) {
        self.activations = self.activations + bytes - self.saved[node];
        self.saved[node] = bytes;
    }

    /// Records a moment at which `temporary` bytes exist beside all tensors.
    fn reach(&mut self, temporary: u64) {
        let workspace = self.gradients.bytes() + temporary;
        let now = Usage { activations: self.activations, workspace };
        if now.total() > self.peak.total() {
            self.peak = now;
        }
    }

    /// Runs one node, whose inputs exist.
    fn run(&mut self, index: usize) {
        let node = self.pass.graph.node(index);
        if let NodeRef::Common(Node { op: Op::Rotate(_), .. }) = node {
            self.set(node.inputs()[0], 0);
        }
        let Extra { saved, temporary } = match node {
            NodeRef::Common(node) => extra(self.pass, node),
            NodeRef::Tower(node) => tower_extra(self.pass, node),
        };
        // A block that is computed again replaces the values that it kept for later blocks.
        let mut replaced = 0;
        for id in node.outputs() {
            replaced += self.values[id.0];
            self.set(*id, self.pass.bytes(*id));
        }
        self.save(index, saved);
        self.reach(temporary + replaced);
    }

    /// Computes a value again unless it exists.
    fn restore(&mut self, id: ValueId) {
        let graph = self.pass.graph;
        let Some(index) = graph.values[id.0].producer.filter(|_| self.values[id.0] == 0) else {
            return;
        };
        let inputs = graph.node(index).inputs().iter().copied();
        let missing: Vec<_> = inputs.filter(|id| self.values[id.0] == 0).collect();
        missing.iter().for_each(|id| self.restore(*id));
        self.run(index);
        for id in missing.into_iter().filter(|id| graph.values[id.0].fate != Fate::Kept) {
            self.set(id, 0);
        }
    }
}

/// Returns the peak of a forward pass that keeps nothing, in bytes.
pub(crate) fn forward_peak(pass: &Pass<'_>) -> u64 {
    let mut walk = Walk::new(pass);
    let blocks = 0..pass.graph.blocks.len();
    blocks.map(|block| walk.forward(block, None).total()).max().unwrap_or(0)
}

fn tower_extra(pass: &Pass<'_>, node: &TowerNode) -> Extra {
    let rows = pass.rows(node.output);
    match node.op {
        TowerOp::Attention(op) => Extra {
            saved: rows * op.heads as u64 * F32,
            temporary: kernels::attention(pass, &[node.output]),
        },
        TowerOp::Positions { .. }
        | TowerOp::Subtract(_)
        | TowerOp::JoinRows(_)
        | TowerOp::Join(_) => Extra::default(),
    }
}

fn extra(pass: &Pass<'_>, node: &Node) -> Extra {
    let temporary = |temporary| Extra { saved: 0, temporary };
    let (x, y) = (|| node.inputs[0], node.outputs[0]);
    match &node.op {
        Op::Norm { group, .. } => {
            Extra { saved: pass.elements(y) / *group as u64 * F32, temporary: 0 }
        }
        Op::LayerNorm { .. } => Extra { saved: 2 * F32 * pass.rows(y), temporary: 0 },
        Op::Projections(modules) => linear::forward(pass, node, modules),
        Op::Linear(module) => linear::forward(pass, node, &[*module]),
        Op::Experts { module, .. } => {
            let layer = linear::forward(pass, node, &[*module]);
            Extra { temporary: layer.temporary + kernels::experts(pass, *module), ..layer }
        }
        Op::Scale(_) | Op::ScaleBy(_) => temporary(pass.converted(y, pass.number_of(x()), F32)),
        Op::SumParts(_) => temporary(pass.elements(y) * pass.number_of(x())),
        Op::Gated(_) => temporary(pass.as_activation(node.inputs[1])),
        Op::Attention(op) => {
            let indexer = kernels::indexer(pass, op);
            Extra {
                saved: pass.tokens * op.heads as u64 * F32 + indexer.saved,
                temporary: kernels::attention(pass, &[y]) + indexer.temporary,
            }
        }
        Op::Recur { kind, .. } => temporary(kernels::gathered_rows(pass, *kind, false)),
        Op::Route { .. } => kernels::routing(pass, x(), y),
        Op::Add
        | Op::Apply(_)
        | Op::Positions(_)
        | Op::ScaleColumns(_)
        | Op::Split(_)
        | Op::Repeat(_)
        | Op::Dots(_)
        | Op::Gate(_)
        | Op::Xielu(_)
        | Op::Rotate(_)
        | Op::Lookup { .. }
        | Op::Dispatch(_)
        | Op::Combine(_) => Extra::default(),
    }
}
