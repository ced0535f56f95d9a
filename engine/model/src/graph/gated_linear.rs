//! The activation function of a gated MLP and the layer after it, whose backward passes a GPU runs as one.
//!
//! ```text
//!   Projections ─ gate, up ─▶ Gated ─ x ─▶ Linear
//! ```
//!
//! One pass over gate and up gives their gradients, and also `x`, which is not computed beforehand. It needs no
//! more memory than the backward pass of `Linear` alone.

use fleetune_spec::model_spec::Activation;
use fleetune_spec::model_spec::graph::ValueId;
use fleetune_spec::model_spec::graph::live::Node;
use fleetune_spec::model_spec::graph::op::Op;
use fleetune_spec::vision::NodeRef;

use super::forward::Saved;
use super::gradients::{Gradient, Gradients};
use super::values::Values;
use crate::Result;
use crate::adapter::base::GatedInput;
use crate::context::ForwardContext;
use crate::layers::linear::Linear;
use crate::parameters::{Parameters, Weights};

/// A node `Linear` and the node `Gated` before it.
#[derive(Clone, Copy, Debug)]
pub(super) struct GatedLinear {
    linear: Linear,
    activation: Activation,
    /// Gate and up, which nothing else reads.
    pub(super) operands: [ValueId; 2],
    /// The other term of the layer's output.
    sum: Option<ValueId>,
}

impl GatedLinear {
    /// Returns the nodes `index − 1` and `index`, if their backward passes run as one.
    pub(super) fn ending_at(
        pass: &ForwardContext<'_>,
        weights: Weights<'_>,
        gradients: &Gradients,
        index: usize,
    ) -> Option<Self> {
        let graph = pass.graph;
        let node = |back| match graph.node(index.checked_sub(back)?) {
            NodeRef::Common(node) => Some(node),
            NodeRef::Tower(_) => None,
        };
        let (last, gated, first) = (node(0)?, node(1)?, node(2)?);
        let (Op::Projections(_), &Op::Gated(activation), &Op::Linear(module)) =
            (&first.op, &gated.op, &last.op)
        else {
            return None;
        };
        let feeds_only = |from: &Node, inputs: &[ValueId], reader| {
            from.outputs == inputs && inputs.iter().all(|id| graph.values[id.0].last_use == reader)
        };
        let (operands, linear) = (gated.inputs[..].try_into().ok()?, Linear(module));
        let is_fused = !pass.ops.device().is_cpu()
            && feeds_only(first, &gated.inputs, index - 1)
            && feeds_only(gated, &last.inputs[..1], index)
            && gradients.wants(last.inputs[0])
            && linear.has_plain_lora(pass, weights);
        is_fused.then_some(Self { linear, activation, operands, sum: last.inputs.get(1).copied() })
    }

    /// Adds to the gradients of the layer's parameters and of both nodes' inputs. It takes the operands out of
    /// `values`. `saved` is that of the layer, or nothing.
    pub(super) fn backward(
        self,
        pass: &ForwardContext<'_>,
        parameters: &mut Parameters,
        (values, saved): (&mut Values, &Saved),
        gradients: &mut Gradients,
        dy: Gradient,
    ) -> Result<()> {
        let (ops, Self { linear, activation, operands: [gate, up], sum }) = (pass.ops, self);
        let x = GatedInput { activation, gate: values.take(gate)?, up: values.take(up)? };
        let low = match saved {
            Saved::Linears(saved) => saved[0].low.clone(),
            _ => None,
        };
        let [dgate, dup] =
            linear.backward_gated(pass, parameters, &ops.as_activation(&dy)?, x, low)?;
        gradients.add(ops, gate, dgate)?;
        gradients.add(ops, up, dup)?;
        sum.map_or(Ok(()), |sum| gradients.add(ops, sum, dy))
    }
}
