//! The delta rule and state spaces, by `kernels/recurrence.cu`.

use std::ops::Range;

use super::{Operands, optional_output};
use crate::gpu::launch::{THREADS, WARP};
use crate::gpu::{Arg, DeviceArray, Launch};
use crate::ops::cpu_decode::team::parts;
use crate::ops::recurrent::Heads;
use crate::tensor::{DType, GpuTensor};
use crate::{EngineError, Result};

/// Largest width of a head, and rows or columns of a state in a block, as in `kernels/recurrence.cuh`.
const WIDTH_MAX: usize = 128;
const LINES: usize = 32;
/// Most heads whose gradients are computed together. It bounds the temporary memory of a token, and
/// still gives one sequence 128 blocks with heads of 128.
const ROUND_HEADS_MAX: usize = 16;

/// Returns `Heads` of the kernels.
fn describe(operands: &Operands<'_>, heads: Heads) -> Result<Vec<u64>> {
    let Heads { count, per_group, key_dim, value_dim, starts: [q, k, v], .. } = heads;
    if key_dim.max(value_dim) > WIDTH_MAX {
        return Err(EngineError::input(format!(
            "the model's recurrent layers have states of {key_dim} × {value_dim}, expected at most \
             {WIDTH_MAX} × {WIDTH_MAX} on a GPU; run it on the CPU"
        )));
    }
    let mut fields = Vec::new();
    for tensors in [&operands.inputs, &operands.parameters] {
        fields.extend((0..3).map(|index| Arg::optional(tensors.get(index).copied())));
    }
    fields.push(Arg::In(&operands.spans));
    let width = operands.inputs[0].dims()[1];
    for size in [operands.span_count(), count, per_group, key_dim, value_dim, width, q, k, v] {
        fields.push(Arg::size(size)?);
    }
    fields.extend(heads.step_limits.map(Arg::F32));
    Ok(Arg::fields(&fields))
}

/// Returns the operations of `count` heads that take `each` for an element of the state and a token.
fn flops(operands: &Operands<'_>, heads: Heads, count: usize, each: usize) -> u64 {
    (each * operands.tokens * count * heads.key_dim * heads.value_dim) as u64
}

pub(super) fn forward(
    operands: &Operands<'_>,
    heads: Heads,
    states: Option<&GpuTensor>,
    y: &GpuTensor,
) -> Result<()> {
    let described = describe(operands, heads)?;
    let args =
        [Arg::Struct(&described), states.map_or(Arg::Absent, |it| Arg::Part(it)), Arg::Out(y)];
    let blocks = operands.span_count() * heads.count * heads.value_dim.div_ceil(LINES);
    operands.cuda.gpu.launch(&Launch {
        bytes: operands.input_bytes() + operands.state_bytes(states),
        flops: flops(operands, heads, heads.count, if heads.delta { 7 } else { 5 }),
        ..Launch::new("recurrence", blocks, &args)
    })
}

/// Divides the heads into rounds, each of whole groups or of a part of one.
fn rounds(heads: Heads) -> Vec<Range<usize>> {
    match ROUND_HEADS_MAX / heads.per_group {
        0 => heads.parts(ROUND_HEADS_MAX),
        groups => parts(0..heads.count, groups * heads.per_group).collect(),
    }
}

/// Writes the gradients of the inputs to `to`, and returns those of the parameters.
pub(super) fn backward(
    operands: &Operands<'_>,
    heads: Heads,
    dy: &GpuTensor,
    to: &[GpuTensor],
) -> Result<Vec<GpuTensor>> {
    let Heads { delta, per_group, key_dim, value_dim, .. } = heads;
    let (described, tokens, rounds) = (describe(operands, heads)?, operands.tokens, rounds(heads));
    let per_token = |width: usize| operands.cuda.new_tensor(&[tokens, width], DType::F32);
    // The vectors of `Round`, and whether this recurrence has them.
    let vectors =
        [(value_dim, delta), (value_dim, true), (key_dim, true), (key_dim, delta), (key_dim, true)];
    let vectors = vectors.map(|(width, used)| used.then(|| per_token(rounds[0].len() * width)));
    let vectors = vectors.into_iter().map(Option::transpose).collect::<Result<Vec<_>>>()?;
    let carried = (per_group > ROUND_HEADS_MAX).then(|| per_token(2 * key_dim)).transpose()?;
    let scalars = per_token(3 * heads.count)?;
    // Each kernel of a round moves about the round's vectors and its share of the inputs.
    let bytes = vectors.iter().flatten().map(GpuTensor::bytes).sum::<u64>()
        + (operands.input_bytes() + dy.bytes()) / rounds.len() as u64;
    for round in rounds {
        let mut fields: Vec<_> = vectors.iter().map(|it| Arg::optional(it.as_ref())).collect();
        fields.extend([Arg::size(round.start)?, Arg::size(round.len())?]);
        let fields = Arg::fields(&fields);
        let args = [
            Arg::Struct(&described),
            Arg::Struct(&fields),
            Arg::Part(dy),
            carried.as_ref().map_or(Arg::Absent, |it| Arg::InOut(it)),
            Arg::Part(&to[0]),
            to.get(2).map_or(Arg::Absent, |it| Arg::Part(it)),
            Arg::Part(&scalars),
            Arg::size(tokens)?,
        ];
        let (sweeps, groups) =
            (operands.span_count() * round.len(), round.len().div_ceil(per_group));
        let (directions, [columns, rows]) = if delta { (2, [12, 14]) } else { (1, [5, 10]) };
        for (kernel, blocks, args, each) in [
            (
                "recurrence_columns",
                directions * sweeps * value_dim.div_ceil(LINES),
                &args[..3],
                columns,
            ),
            ("recurrence_rows", 2 * sweeps * key_dim.div_ceil(LINES), &args[..3], rows),
            ("recurrence_tokens", (tokens * groups).div_ceil(THREADS / WARP), &args[..], 0),
        ] {
            let flops = flops(operands, heads, round.len(), each);
            operands.cuda.gpu.launch(&Launch {
                bytes,
                flops,
                ..Launch::new(kernel, blocks, args)
            })?;
        }
    }
    let parameters = operands.gradients_of(&operands.parameters)?;
    let mut args = vec![Arg::Struct(&described), Arg::In(&scalars), Arg::Out(&to[1])];
    args.extend((0..3).map(|index| optional_output(parameters.get(index))));
    operands.cuda.gpu.launch(&Launch::new("recurrence_decays", heads.count, &args))?;
    Ok(parameters)
}
