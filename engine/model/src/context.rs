//! Parameters of a forward or backward pass.

use fleetune_compute::ops::{Backend, Rotary, Span};
use fleetune_spec::ModelSpec;
use fleetune_spec::model_spec::graph::Graph;

use crate::noise::DropoutState;

/// Parameters of a forward or backward pass, shared by all blocks.
pub(crate) struct ForwardContext<'a> {
    pub(crate) ops: &'a dyn Backend,
    pub(crate) spec: &'a ModelSpec,
    /// Seed of dropout; `None` disables dropout.
    pub(crate) noise: Option<DropoutState>,
    pub(crate) graph: &'a Graph,
    /// Angles of each entry of [`Graph::ropes`].
    pub(crate) rotaries: Vec<Rotary>,
    pub(crate) spans: Vec<Span>,
    /// Token of each row.
    pub(crate) ids: &'a [u32],
}

impl<'a> ForwardContext<'a> {
    /// Returns the parameters that do not depend on a batch, which suffice for the head.
    pub(crate) fn without_rows(
        ops: &'a dyn Backend,
        spec: &'a ModelSpec,
        graph: &'a Graph,
    ) -> Self {
        Self { ops, spec, noise: None, graph, rotaries: Vec::new(), spans: Vec::new(), ids: &[] }
    }
}
