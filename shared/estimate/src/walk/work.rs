//! Arithmetic of the forward pass, by which plans are compared.

use fleetune_shared::model_spec::graph::live::Node;
use fleetune_shared::model_spec::graph::op::Op;
use fleetune_shared::model_spec::{ModuleId, ModuleRole};
use fleetune_shared::vision::NodeRef;
use fleetune_shared::{Recurrence, SavedActivations};

use super::Pass;

/// Multiply-adds of a product that take as long as one element of a recurrent state. This is assumed: a
/// state is read and written for each token, without tensor cores.
const PER_STATE_ELEMENT: u64 = 16;

impl Pass<'_> {
    /// Returns the multiply-adds for each token in the forward pass of `block`.
    pub(crate) fn work(&self, block: usize) -> u64 {
        self.graph.blocks[block].nodes.clone().map(|index| self.work_of_node(index)).sum()
    }

    /// Returns the part of [`Self::work`] that the backward pass repeats if the block keeps `kept`.
    pub(crate) fn repeated_work(&self, block: usize, kept: SavedActivations) -> u64 {
        let closing = self.graph.closing_linear(block).map(|(index, _)| index);
        let repeats =
            |index: &usize| Some(*index) != closing && !self.graph.node(*index).is_kept(kept);
        let nodes = self.graph.blocks[block].nodes.clone();
        nodes.filter(repeats).map(|index| self.work_of_node(index)).sum()
    }

    /// Operations that only pass over memory count as nothing, because every plan repeats most of them.
    fn work_of_node(&self, index: usize) -> u64 {
        let NodeRef::Common(Node { op, inputs, .. }) = self.graph.node(index) else { return 0 };
        let product = |id: &ModuleId| {
            let module = &self.graph.modules[id.0];
            let experts = if let ModuleRole::Experts(count) = module.role { count } else { 1 };
            module.elements() / experts as u64 * self.graph.values[inputs[0].0].rows as u64
        };
        match op {
            Op::Projections(modules) => modules.iter().map(product).sum(),
            Op::Linear(module) | Op::Experts { module, .. } => product(module),
            Op::Attention(op) => {
                let keys = self.tokens.div_ceil(2 * self.sequences);
                let seen = op.window.map_or(keys, |window| keys.min(window as u64));
                2 * seen * (op.heads * op.head_dim) as u64
            }
            Op::Recur {
                kind:
                    Recurrence::DeltaRule { value_heads: heads, key_dim, value_dim, .. }
                    | Recurrence::StateSpace { heads, state_dim: key_dim, head_dim: value_dim, .. },
                ..
            } => PER_STATE_ELEMENT * (heads * key_dim * value_dim) as u64,
            _ => 0,
        }
    }
}
