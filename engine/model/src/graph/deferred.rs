//! The values of a decoding pass, of which the latest may not be computed yet.
//!
//! A node that costs one pass over its rows only describes its output. The next other node takes the
//! descriptions that it reads last, so that the backend can fuse them with its own work. All others are
//! computed before that node runs, because it may overwrite their operands.

use fleetune_compute::ops::{Backend, DeferredRows};
use fleetune_compute::tensor::Tensor;
use fleetune_spec::model_spec::graph::ValueId;
use fleetune_spec::model_spec::graph::live::Graph;

use super::values::Values;
use crate::Result;

/// Tensors and descriptions by [`ValueId`].
pub(super) struct DeferredValues<'a> {
    ops: &'a dyn Backend,
    graph: &'a Graph,
    pub(super) computed: Values,
    deferred: Vec<(ValueId, DeferredRows<'a>)>,
}

impl<'a> DeferredValues<'a> {
    /// Starts a pass with the scaled embeddings `x`.
    pub(super) fn new(ops: &'a dyn Backend, graph: &'a Graph, x: Tensor) -> Self {
        Self { ops, graph, computed: Values::new(graph, x), deferred: Vec::new() }
    }

    /// Returns the input with this number of the node `index`. It is computed if it is read again.
    pub(super) fn input(&mut self, index: usize, number: usize) -> Result<DeferredRows<'a>> {
        let inputs = &self.graph.nodes[index].inputs;
        let id = inputs[number];
        if let Some(place) = self.deferred.iter().position(|(other, _)| *other == id) {
            let (_, rows) = self.deferred.remove(place);
            let once = inputs.iter().filter(|other| **other == id).count() == 1;
            if once && self.graph.values[id.0].last_use == index {
                return Ok(rows);
            }
            self.computed.insert(id, rows.compute(self.ops)?);
        }
        self.computed.get(id).map(DeferredRows::from)
    }

    /// Stores the outputs of the node `index`.
    pub(super) fn defer(&mut self, index: usize, outputs: Vec<DeferredRows<'a>>) {
        self.deferred.extend(self.graph.nodes[index].outputs.iter().copied().zip(outputs));
    }

    /// Computes all that is deferred.
    pub(super) fn compute_all(&mut self) -> Result<&mut Values> {
        for (id, rows) in self.deferred.drain(..) {
            self.computed.insert(id, rows.compute(self.ops)?);
        }
        Ok(&mut self.computed)
    }
}
