//! Backward pass of one node.

use fleetune_compute::ops::pointwise::pointwise_backward;
use fleetune_compute::ops::{Output, RopeDirection};
use fleetune_compute::tensor::{DType, Tensor};
use fleetune_spec::model_spec::graph::live::Node;
use fleetune_spec::model_spec::graph::op::Op;
use fleetune_spec::vision::{NodeRef, TowerNode, TowerOp};

use super::forward::Saved;
use super::gradients::{Gradient, Gradients, owned};
use super::plain;
use crate::Result;
use crate::context::ForwardContext;
use crate::layers::layer_norm::LayerNorm;
use crate::layers::linear::Linear;
use crate::layers::norm::Norm;
use crate::layers::router::Router;
use crate::layers::{
    attention, experts, function, lookup, positions, projections, recurrent, scale, tower, xielu,
};
use crate::parameters::Parameters;

/// The state that the backward pass of a node reads and changes.
pub(super) struct Backward<'a> {
    pub(super) pass: &'a ForwardContext<'a>,
    pub(super) parameters: &'a mut Parameters,
    pub(super) gradients: &'a mut Gradients,
    /// Saved results of each node.
    pub(super) saved: &'a [Saved],
    /// See [`Routes::backward`](fleetune_compute::ops::Routes::backward).
    pub(super) balance: Option<&'a Tensor>,
}

impl Backward<'_> {
    /// Adds to the gradients of the inputs and the trainable parameters of the node `index`. `tensors` are
    /// the inputs that it reads backward, then its output if it reads that; `dys` are the gradients of its
    /// outputs.
    pub(super) fn node(
        &mut self,
        index: usize,
        tensors: &[Tensor],
        mut dys: Vec<Gradient>,
    ) -> Result<()> {
        let (ops, graph, saved) = (self.pass.ops, self.pass.graph, self.saved);
        let node = match graph.node(index) {
            NodeRef::Common(node) => node,
            NodeRef::Tower(node) => {
                return self.tower_node(node, tensors, &saved[index], dys.remove(0));
            }
        };
        if dys.len() != node.outputs.len() {
            return Err(plain::mismatch(node));
        }
        let dxs = match (&node.op, tensors, &saved[index]) {
            (Op::Projections(modules), [x], Saved::Linears(saved)) => {
                let (input, x) = (node.inputs[0], ops.as_activation(x)?);
                let sum = self
                    .gradients
                    .take_owned(input)?
                    .map(|it| it.to_dtype(DType::F32))
                    .transpose()?;
                let output = self
                    .gradients
                    .wants(input)
                    .then(|| sum.map_or(Output::F32, Output::Accumulate));
                let dys = dys.into_iter().map(|dy| ops.as_activation(&dy));
                Vec::from_iter(projections::backward(
                    self.pass,
                    self.parameters,
                    modules,
                    dys.zip(saved),
                    &x,
                    output,
                )?)
            }
            (Op::Split(_), ..) => {
                plain::backward(ops, node, tensors, &Vec::from_iter(dys.iter().map(AsRef::as_ref)))?
            }
            (.., saved) => self.with_one_output(node, tensors, saved, dys.remove(0))?,
        };
        node.inputs.iter().zip(dxs).try_for_each(|(id, dx)| self.gradients.add(ops, *id, dx))
    }

    /// Computes [`Self::node`] for a node that only towers have.
    fn tower_node(
        &mut self,
        node: &TowerNode,
        tensors: &[Tensor],
        saved: &Saved,
        dy: Gradient,
    ) -> Result<()> {
        let (pass, ops) = (self.pass, self.pass.ops);
        let widths = node.inputs.iter().map(|id| pass.graph.values[id.0].width);
        let dxs = match (node.op, tensors, saved) {
            (TowerOp::Positions { .. }, ..) => Vec::new(),
            (TowerOp::Subtract(_), ..) => vec![owned(dy)?],
            (TowerOp::JoinRows(rows), ..) => {
                let width = dy.dim(1)? / rows;
                vec![owned(dy)?.reshape(((), width))?]
            }
            (TowerOp::Join(parts), ..) => plain::split(&dy, parts, widths)?,
            (TowerOp::Attention(op), [q, k, v, out], Saved::Statistics(lse)) => {
                let (attention, shape) = tower::attention(pass, op)?;
                attention.backward(&ops.as_activation(&dy)?, [q, k, v], out, lse, &shape)?.into()
            }
            _ => return Err(plain::mismatch(node)),
        };
        node.inputs.iter().zip(dxs).try_for_each(|(id, dx)| self.gradients.add(ops, *id, dx))
    }

    /// Returns gradients of the first inputs that remain to be added.
    fn with_one_output(
        &mut self,
        node: &Node,
        tensors: &[Tensor],
        saved: &Saved,
        dy: Gradient,
    ) -> Result<Vec<Tensor>> {
        let (pass, ops, parameters) = (self.pass, self.pass.ops, &mut *self.parameters);
        let want_dx = node.inputs.first().is_some_and(|input| self.gradients.wants(*input));
        let routing = |route: &usize| self.saved[*route].routing();
        Ok(match (&node.op, tensors, saved) {
            (&Op::Norm { module, group, eps }, [x], Saved::Statistics(rstd)) => {
                let dx = self.gradients.take_or_zeros(node.inputs[0], x)?;
                Norm { module, group, eps }.backward(ops, parameters, &dy, x, rstd, &dx)?;
                vec![dx]
            }
            (&Op::LayerNorm { module, eps }, [x], Saved::Statistics(statistics)) => {
                let dx = self.gradients.take_or_zeros(node.inputs[0], x)?;
                LayerNorm { module, eps }.backward(ops, parameters, &dy, x, statistics, &dx)?;
                vec![dx]
            }
            (Op::Apply(f), [x], _) => {
                vec![pointwise_backward(ops, function::resolve(&parameters.base, *f)?, x, &dy)?]
            }
            (Op::Xielu(op), [x], _) => vec![xielu::backward(ops, parameters, *op, x, &dy)?],
            (Op::Positions(module), ..) => {
                positions::backward(pass, parameters, *module, &dy)?;
                Vec::new()
            }
            (Op::Linear(module), [x], Saved::Linears(saved)) => {
                let (rounded, x) = (ops.as_activation(&dy)?, ops.as_activation(x)?);
                let output = want_dx.then_some(Output::New);
                let dx =
                    Linear(*module).backward(pass, parameters, &rounded, &x, &saved[0], output)?;
                node.inputs.get(1).map(|sum| self.gradients.add(ops, *sum, dy)).transpose()?;
                Vec::from_iter(dx)
            }
            (Op::Add, ..) => {
                node.inputs.iter().try_for_each(|id| self.gradients.add(ops, *id, dy.clone()))?;
                Vec::new()
            }
            (Op::ScaleBy(module), ..) => {
                vec![plain::scaled(&dy, scale::stored_number(&parameters.base, *module)?)?]
            }
            (Op::ScaleColumns(module), [x], _) => {
                vec![scale::backward(ops, parameters, *module, owned(dy)?, x)?]
            }
            (Op::Gated(activation), [gate, up], _) => {
                let (up, dy) = (ops.as_activation(up)?, ops.as_activation(&owned(dy)?)?);
                <[Tensor; 2]>::from(ops.gated_backward_in_place(*activation, gate, &up, dy)?).into()
            }
            (Op::Rotate(rope), ..) => {
                let dx = owned(dy)?;
                ops.rotate(&dx, &pass.rotaries[*rope], RopeDirection::Inverse)?;
                vec![dx]
            }
            (Op::Attention(op), [q, k, v, out], Saved::Attention(saved)) => {
                let dout = ops.as_activation(&dy)?;
                attention::backward(pass, parameters, op, [q, k, v], (out, saved), &dout)?.into()
            }
            (Op::Recur { kind, modules, .. }, ..) => {
                recurrent::backward(pass, parameters, *kind, modules, tensors, &dy)?
            }
            (Op::Lookup { module, hash }, ..) => {
                lookup::backward(
                    pass,
                    parameters,
                    *module,
                    hash.as_ref(),
                    &dy.to_dtype(DType::F32)?,
                )?;
                Vec::new()
            }
            (&Op::Route { rule, bias, scales }, [logits], Saved::Routing(routing)) => {
                vec![Router { rule, bias, scales }.backward(
                    ops,
                    parameters,
                    routing,
                    logits,
                    &dy,
                    self.balance,
                )?]
            }
            (Op::Dispatch(route), ..) => vec![routing(route)?.combine(ops, &dy)?],
            (Op::Experts { route, module }, [x], Saved::Linears(saved)) => {
                let (layer, dy) = ((*module, routing(route)?), ops.as_activation(&dy)?);
                Vec::from_iter(experts::backward(
                    pass, parameters, layer, &dy, x, &saved[0], want_dx,
                )?)
            }
            (Op::Combine(route), ..) => {
                vec![routing(route)?.dispatch(ops, &dy, ops.activations())?]
            }
            _ => plain::backward(ops, node, tensors, &[&dy])?,
        })
    }
}
