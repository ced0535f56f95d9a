//! The tensors of a pass that exist at the moment.

use fleetune_compute::tensor::Tensor;
use fleetune_spec::model_spec::graph::ValueId;
use fleetune_spec::vision::{GraphRef, NodeRef};

use crate::{EngineError, Result};

/// Tensors by [`ValueId`].
#[derive(Debug)]
pub(super) struct Values(Vec<Option<Tensor>>);

impl Values {
    /// Starts a pass with the graph's input `x`.
    pub(super) fn new<'a>(graph: impl Into<GraphRef<'a>>, x: Tensor) -> Self {
        let graph: GraphRef<'_> = graph.into();
        let mut values = vec![None; graph.values.len()];
        values[ValueId::INPUT.0] = Some(x);
        Self(values)
    }

    pub(super) fn has(&self, id: ValueId) -> bool {
        self.0[id.0].is_some()
    }

    pub(super) fn get(&self, id: ValueId) -> Result<Tensor> {
        self.0[id.0]
            .clone()
            .ok_or_else(|| EngineError::internal(format!("value {} of the graph is freed", id.0)))
    }

    pub(super) fn all(&self, ids: &[ValueId]) -> Result<Vec<Tensor>> {
        ids.iter().map(|id| self.get(*id)).collect()
    }

    pub(super) fn take(&mut self, id: ValueId) -> Result<Tensor> {
        let value = self.get(id);
        self.free(id);
        value
    }

    pub(super) fn free(&mut self, id: ValueId) {
        self.0[id.0] = None;
    }

    pub(super) fn insert(&mut self, id: ValueId, value: Tensor) {
        self.0[id.0] = Some(value);
    }

    /// Stores the outputs of `node`.
    pub(super) fn set<'a>(&mut self, node: impl Into<NodeRef<'a>>, outputs: Vec<Tensor>) {
        let node: NodeRef<'_> = node.into();
        for (id, output) in node.outputs().iter().zip(outputs) {
            self.0[id.0] = Some(output);
        }
    }

    /// Frees the tensors that the node `index` uses last, except those that `keeps` accepts.
    pub(super) fn free_after<'a>(
        &mut self,
        graph: impl Into<GraphRef<'a>>,
        index: usize,
        keeps: impl Fn(ValueId) -> bool,
    ) {
        let graph: GraphRef<'_> = graph.into();
        let node = graph.node(index);
        for id in node.inputs().iter().chain(node.outputs()) {
            if graph.values[id.0].last_use == index && !keeps(*id) {
                self.free(*id);
            }
        }
    }
}
