//! Parameters of a forward or backward pass.

use fleetune_compute::ops::int8::Products;
use fleetune_compute::ops::{Backend, Rotary, Span};
use fleetune_compute::tensor::Tensor;
use fleetune_spec::ModelSpec;
use fleetune_spec::model_spec::graph::live::Graph;
use fleetune_spec::vision::{GraphRef, TowerGraph};

use crate::images::PassImages;
use crate::noise::DropoutState;
use crate::patches::Patches;

/// Embeddings, angles and images of the tokens of a pass.
pub(crate) struct Input {
    /// Scaled embeddings, `[T, H]`. The rows of images have yet to replace theirs.
    pub(crate) x: Tensor,
    /// Angles of each of the graph's rotary embeddings.
    pub(crate) rotaries: Vec<Rotary>,
    pub(crate) images: Option<PassImages>,
}

/// Parameters of a forward or backward pass, shared by all blocks.
pub(crate) struct ForwardContext<'a> {
    pub(crate) ops: &'a dyn Backend,
    /// Token whose row of a table gets no gradient. Tables of the blocks look it up for image tokens.
    pub(crate) pad_token_id: Option<u32>,
    /// Seed of dropout; `None` disables dropout.
    pub(crate) noise: Option<DropoutState>,
    pub(crate) graph: GraphRef<'a>,
    /// Products of each module by its id. A module without an entry multiplies in floats.
    pub(crate) products: Vec<Products>,
    /// The rows of a tower's pass.
    pub(crate) patches: Option<Patches>,
    /// The image tokens among the rows of a text model's pass, if any.
    pub(crate) images: Option<PassImages>,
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
        Self { pad_token_id: spec.pad_token_id, ..Self::bare(ops, graph.into()) }
    }

    /// Returns the parameters of a tower's pass.
    pub(crate) fn of_tower(
        ops: &'a dyn Backend,
        graph: &'a TowerGraph,
        patches: Patches,
        noise: Option<DropoutState>,
    ) -> Self {
        Self {
            noise: noise.map(DropoutState::of_tower),
            rotaries: graph.ropes.iter().map(|rope| patches.rotary(rope)).collect(),
            patches: Some(patches),
            ..Self::bare(ops, graph.into())
        }
    }

    fn bare(ops: &'a dyn Backend, graph: GraphRef<'a>) -> Self {
        Self {
            ops,
            pad_token_id: None,
            noise: None,
            graph,
            products: Vec::new(),
            patches: None,
            images: None,
            rotaries: Vec::new(),
            spans: Vec::new(),
            ids: &[],
        }
    }
}
