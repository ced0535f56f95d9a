//! The first two layers of a gated MLP and its activation function, whose forward passes a GPU runs as one.
//!
//! ```text
//!   x ─▶ Projections ─ gate, up ─▶ Gated ─▶ y
//! ```
//!
//! The product for `up` applies the function, so `up` is never read, and is written only if the pass keeps it.

use fleetune_compute::ops::Output;
use fleetune_spec::model_spec::Activation;
use fleetune_spec::model_spec::graph::ValueId;
use fleetune_spec::model_spec::graph::op::Op;
use fleetune_spec::vision::NodeRef;

use super::forward::Saved;
use super::values::Values;
use crate::Result;
use crate::adapter::base::LinearSaved;
use crate::context::ForwardContext;
use crate::layers::linear::{Linear, lora_a_forward};
use crate::parameters::Weights;

/// A node `Projections` and the node `Gated` after it.
#[derive(Clone, Copy, Debug)]
pub(super) struct GatedProjections {
    /// Those of gate and up.
    linears: [Linear; 2],
    activation: Activation,
    x: ValueId,
    /// Gate and up, which no later node reads.
    operands: [ValueId; 2],
    y: ValueId,
}

impl GatedProjections {
    /// Returns the nodes `index` and `index + 1` of `block`, if their forward passes run as one.
    pub(super) fn starting_at(
        pass: &ForwardContext<'_>,
        weights: Weights<'_>,
        block: usize,
        index: usize,
    ) -> Option<Self> {
        let graph = pass.graph;
        if pass.ops.device().is_cpu() || !graph.blocks[block].nodes.contains(&(index + 1)) {
            return None;
        }
        let (NodeRef::Common(first), NodeRef::Common(gated)) =
            (graph.node(index), graph.node(index + 1))
        else {
            return None;
        };
        let (Op::Projections(modules), &Op::Gated(activation)) = (&first.op, &gated.op) else {
            return None;
        };
        let linears = <[_; 2]>::try_from(&modules[..]).ok()?.map(Linear);
        let operands: [ValueId; 2] = gated.inputs[..].try_into().ok()?;
        let is_fused = first.outputs == operands
            && operands.iter().all(|id| graph.values[id.0].last_use == index + 1)
            && linears[1].is_one_product(pass, weights);
        let (x, y) = (first.inputs[0], gated.outputs[0]);
        is_fused.then_some(Self { linears, activation, x, operands, y })
    }

    /// Stores the outputs of both nodes, but `up` only if `keeps` accepts it. Returns what the first node saves.
    pub(super) fn forward(
        self,
        pass: &ForwardContext<'_>,
        weights: Weights<'_>,
        values: &mut Values,
        keeps: impl Fn(ValueId) -> bool,
    ) -> Result<Saved> {
        let (ops, [of_gate, of_up], [gate_id, up_id]) = (pass.ops, self.linears, self.operands);
        let x = ops.as_activation(&values.get(self.x)?)?;
        let mut lows = lora_a_forward(pass, weights, &self.linears, &x)?.into_iter();
        let [gate_low, low] = [(); 2].map(|()| lows.next().flatten());
        let (gate, saved) =
            of_gate.forward_with(pass, weights, &x, gate_low, Output::New.into())?;
        let (input, gating) = ((&x, low.as_ref()), (self.activation, &gate));
        let (y, up) = of_up.forward_gated(ops, weights, input, gating, keeps(up_id))?;
        values.insert(gate_id, gate);
        values.insert(self.y, y);
        if let Some(up) = up {
            values.insert(up_id, up);
        }
        Ok(Saved::Linears(vec![saved, LinearSaved { low, unscaled: None }]))
    }
}
