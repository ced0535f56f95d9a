//! Forward pass of one node in training and evaluation.

use fleetune_compute::ops::pointwise::pointwise;
use fleetune_compute::ops::{Output, RopeDirection, Routes};
use fleetune_compute::tensor::{DType, Tensor};
use fleetune_spec::model_spec::graph::op::Op;
use fleetune_spec::vision::{NodeRef, TowerNode, TowerOp};

use super::plain;
use crate::adapter::base::{Destination, LinearSaved};
use crate::context::ForwardContext;
use crate::layers::layer_norm::LayerNorm;
use crate::layers::linear::Linear;
use crate::layers::norm::Norm;
use crate::layers::{
    attention, experts, function, lookup, positions, projections, recurrent, router, scale, tower,
    xielu,
};
use crate::parameters::Weights;
use crate::{EngineError, Result};

/// Results of a node that only its backward pass reads.
#[derive(Debug)]
pub(super) enum Saved {
    Nothing,
    /// Those of a norm, or the log-sum-exps of a tower's attention.
    Statistics(Tensor),
    Attention(attention::AttentionSaved),
    /// One entry per linear layer.
    Linears(Vec<LinearSaved>),
    /// Also read by the nodes that work on its routed rows.
    Routing(Routes),
}

impl Saved {
    pub(super) fn routing(&self) -> Result<&Routes> {
        match self {
            Self::Routing(routing) => Ok(routing),
            _ => Err(EngineError::internal("routed rows without their routing")),
        }
    }
}

/// Computes the outputs of `node`. `saved` has the results of the earlier nodes.
pub(super) fn node(
    pass: &ForwardContext<'_>,
    weights: Weights<'_>,
    node: NodeRef<'_>,
    inputs: &[Tensor],
    saved: &[Saved],
) -> Result<(Vec<Tensor>, Saved)> {
    let node = match node {
        NodeRef::Common(node) => node,
        NodeRef::Tower(node) => {
            let (y, statistics) = tower_node(pass, weights, node, inputs)?;
            return Ok((vec![y], statistics.map_or(Saved::Nothing, Saved::Statistics)));
        }
    };
    let ops = pass.ops;
    let only = |y| (y, Saved::Nothing);
    let (y, saved) = match (&node.op, inputs) {
        (&Op::Norm { module, group, eps }, [x]) => {
            let (y, rstd) = Norm { module, group, eps }.forward(ops, weights, x)?;
            (y, Saved::Statistics(rstd))
        }
        (&Op::LayerNorm { module, eps }, [x]) => {
            let (y, statistics) = LayerNorm { module, eps }.forward(ops, weights, x)?;
            (y, Saved::Statistics(statistics))
        }
        (Op::Apply(f), [x]) => only(pointwise(ops, function::resolve(weights.base, *f)?, x)?),
        (Op::Xielu(op), [x]) => only(xielu::forward(ops, weights, *op, x)?),
        (Op::Positions(module), []) => only(positions::forward(pass, weights, *module)?),
        (Op::Projections(modules), [x]) => {
            let (ys, saved) = projections::forward(pass, weights, modules, &ops.as_activation(x)?)?;
            return Ok((ys, Saved::Linears(saved)));
        }
        (Op::Linear(module), [x, sum @ ..]) => {
            let to = sum.first().map_or(Output::New.into(), Destination::AddedTo);
            let (y, saved) =
                Linear(*module).forward_with(pass, weights, &ops.as_activation(x)?, None, to)?;
            (y, Saved::Linears(vec![saved]))
        }
        (Op::Add, [a, b]) => {
            let sum = if a.dtype() == DType::F32 {
                ops.copy_residual(a)?
            } else {
                a.to_dtype(DType::F32)?
            };
            ops.add(&sum, b)?;
            only(sum)
        }
        (Op::ScaleBy(module), [x]) => {
            only(plain::scaled(x, scale::stored_number(weights.base, *module)?)?)
        }
        (Op::ScaleColumns(module), [x]) => only(scale::forward(ops, weights, *module, x)?),
        (Op::Gated(activation), [gate, up]) => {
            only(ops.gated(*activation, gate, &ops.as_activation(up)?)?)
        }
        (Op::Rotate(rope), [x]) => {
            ops.rotate(x, &pass.rotaries[*rope], RopeDirection::Forward)?;
            only(x.clone())
        }
        (Op::Attention(op), [q, k, v, x @ ..]) => {
            let (out, saved) = attention::forward(pass, weights, op, [q, k, v], x.first())?;
            (out, Saved::Attention(saved))
        }
        (Op::Recur { kind, modules, .. }, _) => {
            only(recurrent::forward(pass, weights, *kind, modules, inputs)?)
        }
        (Op::Lookup { module, hash }, []) => {
            only(lookup::forward(pass, weights, *module, hash.as_ref())?)
        }
        (&Op::Route { rule, bias, scales }, [logits]) => {
            let (routing, y) =
                router::Router { rule, bias, scales }.forward(ops, weights, logits)?;
            (y, Saved::Routing(routing))
        }
        (Op::Dispatch(route), [x]) => {
            only(saved[*route].routing()?.dispatch(ops, x, ops.activations())?)
        }
        (Op::Experts { route, module }, [x]) => {
            let (y, saved) = experts::forward(pass, weights, *module, saved[*route].routing()?, x)?;
            (y, Saved::Linears(vec![saved]))
        }
        (Op::Combine(route), [y]) => only(saved[*route].routing()?.combine(ops, y)?),
        _ => return Ok((plain::forward(ops, pass.graph, node, inputs)?, Saved::Nothing)),
    };
    Ok((vec![y], saved))
}

/// Computes the output of a node that only towers have, and the statistics that it saves.
fn tower_node(
    pass: &ForwardContext<'_>,
    weights: Weights<'_>,
    node: &TowerNode,
    inputs: &[Tensor],
) -> Result<(Tensor, Option<Tensor>)> {
    let ops = pass.ops;
    Ok(match (node.op, inputs) {
        (TowerOp::Positions { module, table }, []) => {
            (tower::positions(pass, weights, module, table)?, None)
        }
        (TowerOp::Subtract(module), [x]) => (tower::subtract(ops, weights, module, x)?, None),
        (TowerOp::JoinRows(rows), [x]) => (x.reshape(((), rows * x.dim(1)?))?, None),
        (TowerOp::Join(parts), pieces) => (plain::join(&Vec::from_iter(pieces), parts)?, None),
        (TowerOp::Attention(op), [q, k, v]) => {
            let (attention, shape) = tower::attention(pass, op)?;
            let (out, lse) = attention.forward([q, k, v], &shape)?;
            (out, Some(lse))
        }
        _ => return Err(plain::mismatch(node)),
    })
}
