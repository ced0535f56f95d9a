//! Depthwise causal convolution, by `kernels/convolution.cu`.

use fleetune_basics::Recurrence;

use super::{Operands, optional_output};
use crate::Result;
use crate::gpu::launch::{THREADS, WARP};
use crate::gpu::{Arg, Launch};
use crate::tensor::GpuTensor;

/// Returns `Filter` of the kernels.
fn filter(operands: &Operands<'_>, states: Option<&GpuTensor>) -> Result<Vec<u64>> {
    let Recurrence::Convolution { channels, kernel, dilation, silu } = operands.op.kind else {
        unreachable!("all other recurrences have heads")
    };
    Ok(Arg::fields(&[
        Arg::In(operands.inputs[0]),
        Arg::In(operands.parameters[0]),
        Arg::optional(operands.parameters.get(1).copied()),
        Arg::In(&operands.spans),
        Arg::optional(states),
        Arg::size(operands.span_count())?,
        Arg::size(channels)?,
        Arg::size(kernel)?,
        Arg::size(dilation)?,
        Arg::U32(silu.into()),
    ]))
}

fn launch(
    operands: &Operands<'_>,
    kernel: &'static str,
    blocks: usize,
    args: &[Arg<'_>],
) -> Result<()> {
    operands
        .cuda
        .gpu
        .launch(&Launch { bytes: operands.input_bytes(), ..Launch::new(kernel, blocks, args) })
}

fn blocks_per_row(operands: &Operands<'_>) -> usize {
    operands.op.kind.output_width().div_ceil(THREADS)
}

pub(super) fn forward(
    operands: &Operands<'_>,
    states: Option<&GpuTensor>,
    y: &GpuTensor,
) -> Result<()> {
    let (filter, blocks) = (filter(operands, states)?, blocks_per_row(operands));
    let args = [Arg::Struct(&filter), Arg::Out(y)];
    launch(operands, "convolution", operands.tokens * blocks, &args)?;
    if states.is_none() {
        return Ok(());
    }
    let update = Launch::new("convolution_states", operands.span_count() * blocks, &args[..1]);
    operands.cuda.gpu.launch(&Launch { bytes: operands.state_bytes(states), ..update })
}

/// Writes `dx`, and returns the gradients of the parameters if they are wanted.
pub(super) fn backward(
    operands: &Operands<'_>,
    dy: &GpuTensor,
    dx: &GpuTensor,
    want_parameters: bool,
) -> Result<Vec<GpuTensor>> {
    let filter = filter(operands, None)?;
    let args = [Arg::Struct(&filter), Arg::In(dy), Arg::Out(dx)];
    launch(operands, "convolution_backward", operands.tokens * blocks_per_row(operands), &args)?;
    if !want_parameters {
        return Ok(Vec::new());
    }
    let gradients = operands.gradients_of(&operands.parameters)?;
    let args = [
        Arg::Struct(&filter),
        Arg::In(dy),
        Arg::Out(&gradients[0]),
        optional_output(gradients.get(1)),
        Arg::size(operands.tokens)?,
    ];
    let blocks = gradients.iter().map(GpuTensor::count).sum::<usize>().div_ceil(WARP);
    launch(operands, "convolution_backward_weights", blocks, &args)?;
    Ok(gradients)
}
