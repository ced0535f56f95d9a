//! The computation of a tower and its projector as a list of operations.
//!
//! ```text
//!   patches ─ embedding ─ layer ─ … ─ layer ─ projector ─▶ a row for each token
//!                           └─ further projector ─▶ rows to add in the text model (deepstack)
//! ```
//!
//! The embedding, each layer and each projector is a block of the graph. [`Value::rows`] counts the rows
//! of one token: its patches, or 1 once they are joined. The patches of a token must follow each other, and
//! so must the tokens of a window.
//!
//! Reference: the modeling files of transformers 5.27.

mod builder;
mod families;
mod layer;

use super::{TowerPart, TowerParts};
use crate::model_spec::graph::view::{AnyNode, GraphRef, Nodes};
use crate::model_spec::graph::{GraphBlock, Value, ValueId};
use crate::model_spec::{ModuleId, ModuleRole, ModuleSpec};

/// Operations from the values of patches to rows for the text model.
#[derive(Clone, Debug, Default)]
pub struct TowerGraph {
    modules: Vec<ModuleSpec>,
    /// Part of each module.
    parts: Vec<TowerPart>,
    /// Weight of each module in transformers.
    stored: Vec<StoredWeight>,
    nodes: Vec<AnyNode>,
    values: Vec<Value>,
    blocks: Vec<GraphBlock>,
    deepstack: Vec<ValueId>,
    /// The rotary embeddings that [`Op::Rotate`](crate::model_spec::graph::op::Op::Rotate) counts.
    pub ropes: Vec<AxialRope>,
    /// Tokens along a side of the windows within which some layers attend, if any do.
    pub window: Option<usize>,
    /// Whether the input is `2x − 1` of the pixel values `x`.
    pub centers_pixels: bool,
}

/// The weight of a module as transformers has it. A convolution has the dimensions of its kernel, and a
/// parameter without a module of its own has no `.weight`.
#[derive(Clone, Debug)]
pub struct StoredWeight {
    /// Its name in memory; see [`file_names`](super::file_names()).
    pub name: String,
    /// Its shape, with as many elements as that of the module.
    pub shape: Vec<usize>,
    /// Whether it is `[in, out]`.
    pub transposed: bool,
}

/// A rotary embedding whose angles come from the two coordinates of a patch.
#[derive(Clone, Debug)]
pub struct AxialRope {
    /// Elements that rotate together: element `i` with element `i + head_dim / 2`.
    pub head_dim: usize,
    /// For each such pair, a coordinate and the radians per patch.
    pub frequencies: Vec<(Axis, f32)>,
}

/// Coordinate of a patch within its view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Axis {
    /// Its column.
    X,
    /// Its row.
    Y,
}

impl<'a> From<&'a TowerGraph> for GraphRef<'a> {
    fn from(graph: &'a TowerGraph) -> Self {
        let TowerGraph { modules, values, blocks, nodes, deepstack, .. } = graph;
        Self { modules, values, blocks, nodes: Nodes::Tower(nodes), further_outputs: deepstack }
    }
}

impl TowerGraph {
    /// Returns the modules by [`ModuleId`], with their names in transformers' memory. Matrices are
    /// `[out, in]`. [`ModuleSpec::block`] is the layer's number in the name.
    #[must_use]
    pub fn modules(&self) -> &[ModuleSpec] {
        &self.modules
    }

    /// Returns the part that a module belongs to.
    #[must_use]
    pub fn part_of(&self, id: ModuleId) -> TowerPart {
        self.parts[id.0]
    }

    /// Returns name and shape of a module's weight in transformers.
    #[must_use]
    pub fn stored_weight(&self, id: ModuleId) -> &StoredWeight {
        &self.stored[id.0]
    }

    /// Returns whether a module is an `nn.Linear` in transformers.
    #[must_use]
    pub fn is_adaptable(&self, id: ModuleId) -> bool {
        let StoredWeight { shape, transposed, .. } = &self.stored[id.0];
        self.modules[id.0].role == ModuleRole::Linear && shape.len() == 2 && !transposed
    }

    /// Returns for each value whether its gradient is needed if `parts` train, given the modules with
    /// trainable parameters.
    #[must_use]
    pub fn wanted(&self, parts: TowerParts, trained: impl Fn(ModuleId) -> bool) -> Vec<bool> {
        GraphRef::from(self).wanted(false, |id| parts.has(self.part_of(id)) && trained(id))
    }
}
