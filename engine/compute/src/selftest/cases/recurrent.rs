//! Convolutions, the delta rule and state spaces.

use fleetune_basics::Recurrence;

use super::super::case::{Case, Work};
use super::super::random::TensorRng;
use super::super::size::Size;
use crate::Result;
use crate::ops::{Recurrent, StateSpan};
use crate::tensor::{DType, Tensor};

/// Sums of sums. The CPU computes the tokens of a chunk at once, and a GPU one by one.
const RECURRENCE: f64 = 2e-4;

pub(super) fn cases(size: &Size) -> Result<Vec<Case>> {
    let Size { tokens, hidden, heads, kv_heads, head_dim, .. } = *size;
    let (tokens, key_dim) = (tokens / 4 + 1, head_dim.min(128));
    let value_dim = key_dim / 2;
    let kinds = [
        (
            "convolution",
            Recurrence::Convolution { channels: hidden, kernel: 4, dilation: 1, silu: true },
        ),
        (
            "delta rule",
            Recurrence::DeltaRule { key_heads: kv_heads, value_heads: heads, key_dim, value_dim },
        ),
        (
            "state space",
            Recurrence::StateSpace {
                heads,
                head_dim: value_dim,
                groups: kv_heads,
                state_dim: key_dim,
                step_limits: [0.0, f64::INFINITY],
            },
        ),
    ];
    kinds.into_iter().map(|(op, kind)| case(op, kind, tokens)).collect()
}

/// Returns the case of a forward and a backward pass over two sequences, and of decoding two tokens.
fn case(op: &'static str, kind: Recurrence, tokens: usize) -> Result<Case> {
    let (width, count) = (kind.output_width(), kind.input_widths().len());
    let flops = Work::Flops(20 * tokens * kind.state_elements());
    let (parameters, work) = match kind {
        Recurrence::Convolution { kernel, .. } => {
            (vec![width * kernel, width], Work::Floats(5 * tokens * width))
        }
        Recurrence::DeltaRule { value_heads, .. } => (vec![value_heads; 2], flops),
        Recurrence::StateSpace { heads, .. } => (vec![heads; 3], flops),
    };
    // `dy`, the inputs, the parameters, the states.
    let rows = [width].into_iter().chain(kind.input_widths()).map(|width| vec![tokens, width]);
    let shapes = rows.chain(parameters.into_iter().map(|count| vec![count]));
    let shapes = shapes.chain([vec![2, kind.state_elements()]]);
    let mut elements = TensorRng::default();
    let tensors = shapes.map(|dims| elements.tensor(&dims, 1.0)).collect::<Result<_>>()?;
    let case = Case::new(op, RECURRENCE, work, tensors, move |ops, t| {
        let (ops, states, sequences) = (ops.recurrent(), &t[t.len() - 1], [0..1, 1..tokens]);
        let op = Recurrent { kind, inputs: &t[1..=count], parameters: &t[count + 1..t.len() - 1] };
        let (y, gradients) =
            (ops.forward(op, &sequences)?, ops.backward(op, &sequences, &t[0], true)?);
        let first_two = |input: &Tensor| input.narrow(0, 0, 2)?.to_dtype(DType::F32);
        let inputs = &op.inputs.iter().map(first_two).collect::<Result<Vec<_>>>()?;
        let spans =
            [0, 1].map(|row| StateSpan { rows: row..row + 1, slot: 1 - row, starts: row == 0 });
        let decoded = ops.decode(Recurrent { inputs, ..op }, &spans, states)?;
        Ok([gradients.inputs, gradients.parameters, vec![y, decoded, states.clone()]].concat())
    });
    Ok(case.with_activations(&[0, 1, 2, 3][..=count]))
}
