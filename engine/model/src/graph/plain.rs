//! Operations without weights or state, and their gradients.

use std::fmt::Debug;

use fleetune_compute::ops::Backend;
use fleetune_compute::tensor::{DType, Tensor};
use fleetune_spec::Gate;
use fleetune_spec::model_spec::graph::live::Node;
use fleetune_spec::model_spec::graph::op::Op;
use fleetune_spec::vision::GraphRef;

use crate::{EngineError, Result};

/// Computes the outputs of `node`, whose operation has neither weights nor state.
pub(super) fn forward<'a>(
    ops: &dyn Backend,
    graph: impl Into<GraphRef<'a>>,
    node: &Node,
    inputs: &[Tensor],
) -> Result<Vec<Tensor>> {
    Ok(vec![match (&node.op, inputs) {
        (Op::Scale(factor), [x]) => scaled(x, *factor)?,
        (Op::Split(parts), [x]) => {
            let graph: GraphRef<'_> = graph.into();
            return split(x, *parts, node.outputs.iter().map(|id| graph.values[id.0].width));
        }
        (Op::Repeat(times), [x]) => Tensor::cat(&vec![x; *times], 1)?,
        (Op::SumParts(parts), [x]) => sum_parts(ops, x, *parts)?,
        (Op::Dots(parts), [a, b]) => ops.gates().dots(a, b, *parts)?,
        (Op::Gate(function), [g, x @ ..]) => ops.gates().gate(*function, g, x.first())?,
        _ => return Err(mismatch(node)),
    }])
}

/// Computes the gradients of the inputs of such a node from those of its outputs. `inputs` are those that
/// [`Op::inputs_read_backward`] counts.
pub(super) fn backward(
    ops: &dyn Backend,
    node: &Node,
    inputs: &[Tensor],
    dys: &[&Tensor],
) -> Result<Vec<Tensor>> {
    Ok(match (&node.op, inputs, dys) {
        (Op::Scale(factor), _, [dy]) => vec![scaled(dy, *factor)?],
        (Op::Split(parts), _, dys) => vec![join(dys, *parts)?],
        (Op::Repeat(times), _, [dy]) => vec![sum_parts(ops, dy, *times)?],
        (Op::SumParts(parts), _, [dy]) => vec![Tensor::cat(&vec![*dy; *parts], 1)?],
        (Op::Dots(_), [a, b], [dy]) => {
            let times_dy = |other| ops.gates().gate(Gate::Identity, dy, Some(other));
            vec![times_dy(b)?, times_dy(a)?]
        }
        (Op::Gate(function), [g, x @ ..], [dy]) => {
            let dy = dy.to_dtype(x.first().unwrap_or(g).dtype())?;
            let (dg, dx) = ops.gates().gate_backward(*function, g, x.first(), &dy)?;
            std::iter::once(dg).chain(dx).collect()
        }
        _ => return Err(mismatch(node)),
    })
}

/// Returns the error for a node whose tensors do not fit its operation.
pub(super) fn mismatch(node: &impl Debug) -> EngineError {
    EngineError::internal(format!("no pass for {node:?}"))
}

/// Returns `factor · x` in f32, since bf16 would round the factor.
pub(super) fn scaled(x: &Tensor, factor: f64) -> Result<Tensor> {
    x.to_dtype(DType::F32)? * factor
}

/// Cuts each of `parts` equal parts of the rows of `x` into pieces. Each result joins the same piece of
/// all parts, and has its entry of `widths`.
pub(super) fn split(
    x: &Tensor,
    parts: usize,
    widths: impl Iterator<Item = usize>,
) -> Result<Vec<Tensor>> {
    let rows = x.dim(0)?;
    let (x, mut end) = (x.reshape((rows * parts, ()))?, 0);
    let piece = |width: usize| {
        end += width / parts;
        x.narrow(1, end - width / parts, width / parts)?.contiguous()?.reshape((rows, width))
    };
    widths.map(piece).collect()
}

/// Reverses [`split`]. The result is f32 only if all pieces are.
pub(super) fn join(pieces: &[&Tensor], parts: usize) -> Result<Tensor> {
    let dtype = pieces.iter().map(|piece| piece.dtype()).find(|it| *it != DType::F32);
    let rows = pieces[0].dim(0)?;
    let each =
        |piece: &&Tensor| piece.to_dtype(dtype.unwrap_or(DType::F32))?.reshape((rows * parts, ()));
    Tensor::cat(&pieces.iter().map(each).collect::<Result<Vec<_>>>()?, 1)?.reshape((rows, ()))
}

fn sum_parts(ops: &dyn Backend, x: &Tensor, parts: usize) -> Result<Tensor> {
    let (rows, width) = (x.dim(0)?, x.dim(1)? / parts);
    let sum = Tensor::zeros((rows, width), DType::F32, &x.device())?;
    for part in 0..parts {
        ops.add(&sum, &x.narrow(1, part * width, width)?.contiguous()?)?;
    }
    Ok(sum)
}
