//! Decoding pass: the nodes for rows with different adapters, over cached keys and states. All tensors
//! are f32.

use fleetune_compute::ops::pointwise::decode_pointwise;
use fleetune_compute::ops::{DeferredRows, Routes};
use fleetune_compute::tensor::{DType, Tensor};
use fleetune_spec::model_spec::graph::ValueId;
use fleetune_spec::model_spec::graph::live::Graph;
use fleetune_spec::model_spec::graph::op::Op;
use fleetune_spec::progress;

use super::deferred::DeferredValues;
use super::plain;
use super::values::Values;
use crate::Result;
use crate::batch::DecodeContext;
use crate::images::PlacedRows;
use crate::layers::layer_norm::LayerNorm;
use crate::layers::norm::Norm;
use crate::layers::router::Router;
use crate::layers::{attention, experts, function, lookup, positions, recurrent, scale, xielu};

/// Computes the input of the final norm from the scaled embeddings `x`, and updates the caches of `pass`.
pub(crate) fn hidden(
    pass: &DecodeContext<'_>,
    graph: &Graph,
    x: Tensor,
    images: &PlacedRows,
) -> Result<Tensor> {
    let (mut values, mut routing) = (DeferredValues::new(pass.batch.ops, graph, x), None);
    for (number, block) in graph.blocks.iter().enumerate() {
        fleetune_compute::memory::check()?;
        pass.batch.base.fetch(block.modules.clone())?;
        for index in block.nodes.clone() {
            let current = &graph.nodes[index];
            if let Some(outputs) = deferred(pass, graph, index, &mut values)? {
                values.defer(index, outputs);
            } else if let Some(outputs) = fused(pass, graph, index, &mut values)? {
                values.computed.set(current, outputs);
            } else {
                let inputs = values.compute_all()?.all(&current.inputs)?;
                values.computed.set(current, node(pass, graph, index, &inputs, &mut routing)?);
            }
            values.computed.free_after(graph, index, |_| false);
        }
        images.add_after(pass.batch.ops, number, || values.compute_all()?.get(block.output))?;
        progress::advance();
    }
    values.compute_all()?.take(graph.output())
}

/// Describes the outputs of the node `index`, if its operation can be deferred.
fn deferred<'a>(
    pass: &'a DecodeContext<'_>,
    graph: &Graph,
    index: usize,
    values: &mut DeferredValues<'a>,
) -> Result<Option<Vec<DeferredRows<'a>>>> {
    let (ops, node) = (pass.batch.ops, &graph.nodes[index]);
    let mut operand = |number| values.input(index, number)?.into_operand(ops);
    Ok(Some(vec![match node.op {
        Op::Norm { module, group, eps } => {
            Norm { module, group, eps }.decode(&pass.batch, operand(0)?)?
        }
        Op::Gated(activation) => DeferredRows::gated(activation, operand(0)?, operand(1)?),
        Op::Scale(factor) => DeferredRows::scaled(operand(0)?, factor),
        Op::Rotate(rope) => values.input(index, 0)?.rotated(ops, &pass.rotaries[rope])?,
        Op::Split(1) => {
            let (x, mut end) = (operand(0)?, 0);
            let columns = |width| {
                end += width;
                x.narrow(1, end - width, width).map(|view| Some(DeferredRows::from(view)))
            };
            return node.outputs.iter().map(|id| graph.values[id.0].width).map(columns).collect();
        }
        _ => return Ok(None),
    }]))
}

/// Computes the outputs of the node `index`, if its operation takes deferred inputs.
fn fused(
    pass: &DecodeContext<'_>,
    graph: &Graph,
    index: usize,
    values: &mut DeferredValues<'_>,
) -> Result<Option<Vec<Tensor>>> {
    let (batch, node) = (&pass.batch, &graph.nodes[index]);
    // Returns a tensor to add to: the value itself if nothing reads it later.
    let sum = |values: &Values, id: ValueId| {
        let sum = values.get(id)?;
        if graph.values[id.0].last_use == index { Ok(sum) } else { sum.copy() }
    };
    let mut linears = |modules| {
        let (x, values) = (values.input(index, 0)?, values.compute_all()?);
        let sum = node.inputs.get(1).map(|id| sum(values, *id)).transpose()?;
        batch.linears_of(modules, x, sum.as_ref())
    };
    Ok(Some(match &node.op {
        Op::Projections(modules) => linears(modules)?,
        Op::Linear(module) => linears(std::slice::from_ref(module))?,
        Op::Add => {
            let (term, sum) =
                (values.input(index, 1)?, sum(values.compute_all()?, node.inputs[0])?);
            term.add_to(batch.ops, &sum)?;
            vec![sum]
        }
        Op::Attention(op) => {
            let qkv = [values.input(index, 0)?, values.input(index, 1)?, values.input(index, 2)?];
            let x = values.compute_all()?.all(&node.inputs[3..])?;
            vec![attention::decode(pass, op, qkv, x.first())?]
        }
        _ => return Ok(None),
    }))
}

/// Computes the outputs of any other node. `routing` is the choice of the last router.
fn node(
    pass: &DecodeContext<'_>,
    graph: &Graph,
    index: usize,
    inputs: &[Tensor],
    routing: &mut Option<Routes>,
) -> Result<Vec<Tensor>> {
    let (batch, ops, node) = (&pass.batch, pass.batch.ops, &graph.nodes[index]);
    Ok(vec![match (&node.op, inputs, &*routing) {
        (&Op::LayerNorm { module, eps }, [x], _) => LayerNorm { module, eps }.decode(batch, x)?,
        (Op::Apply(f), [x], _) => decode_pointwise(ops, function::resolve(batch.base, *f)?, x)?,
        (Op::Xielu(op), [x], _) => xielu::forward(ops, batch.frozen(), *op, x)?,
        (Op::Positions(module), ..) => positions::decode(pass, *module)?,
        (Op::ScaleBy(module), [x], _) => {
            plain::scaled(x, scale::stored_number(batch.base, *module)?)?
        }
        (Op::ScaleColumns(module), [x], _) => scale::decode(batch, *module, x)?,
        (Op::Recur { state, kind, modules }, ..) => {
            recurrent::decode(pass, *state, *kind, modules, inputs)?
        }
        (Op::Lookup { module, hash }, ..) => lookup::decode(pass, *module, hash.as_ref())?,
        (&Op::Route { rule, bias, scales }, [logits], _) => {
            let (chosen, y) = Router { rule, bias, scales }.forward(ops, batch.frozen(), logits)?;
            *routing = Some(chosen);
            y
        }
        (Op::Dispatch(_), [x], Some(routing)) => routing.dispatch(ops, x, DType::F32)?,
        (Op::Experts { module, .. }, [x], Some(routing)) => {
            experts::decode(batch, *module, routing, x)?
        }
        (Op::Combine(_), [y], Some(routing)) => routing.combine(ops, y)?,
        _ => return plain::forward(ops, graph, node, inputs),
    }])
}
