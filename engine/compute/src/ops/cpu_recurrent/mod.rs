//! Convolutions, the delta rule and state spaces on the CPU.
//!
//! ```text
//!   convolution
//!   sequence ─▶ chunk ─▶ matrix ─▶ product   training: 64 tokens at a time, as matrix products
//!   step                                     decoding: token by token
//! ```
//!
//! The division into tasks depends only on sizes, and partial sums are added in a fixed order. So
//! results have the same bits on any number of threads.

mod chunk;
mod convolution;
mod matrix;
mod operands;
mod rows;
mod sequence;
mod step;

use std::ops::Range;

use self::operands::Operands;
use self::rows::{Rows, SharedRows};
use super::recurrent::Heads;
use super::{Recurrent, RecurrentGradients, RecurrentOps, StateSpan};
use crate::Result;
use crate::tensor::element::dispatch_dtype;
use crate::tensor::slices::{allocate_with, edit, tensor, view, view_as};
use crate::tensor::{Element, Tensor};

/// The implementation of [`RecurrentOps`] that both CPU backends use.
#[derive(Clone, Copy, Debug)]
pub(super) struct CpuRecurrent;

/// Calls `compute` with the rows of the inputs and with the parameters.
fn with_elements<N: Element, T>(
    op: Recurrent<'_>,
    compute: impl FnOnce(&[Rows<'_, N>], &[&[f32]]) -> T,
) -> Result<T> {
    let inputs = op.inputs.iter().map(view_as::<N>).collect::<Result<Vec<_>>>()?;
    let parameters = op.parameters.iter().map(view).collect::<Result<Vec<_>>>()?;
    let inputs = inputs.iter().zip(op.kind.input_widths());
    let inputs: Vec<_> = inputs.map(|(input, width)| Rows::new(input, width)).collect();
    Ok(compute(&inputs, &parameters.iter().map(|parameter| &**parameter).collect::<Vec<_>>()))
}

/// Returns a matrix whose elements are unspecified.
fn unwritten<N: Element>(rows: usize, width: usize) -> Vec<N> {
    allocate_with(rows * width, |_| ()).0
}

fn forward<N: Element>(
    op: Recurrent<'_>,
    sequences: &[Range<usize>],
    tokens: usize,
) -> Result<Tensor> {
    let width = op.kind.output_width();
    let mut y = unwritten::<N>(tokens, width);
    let rows = SharedRows::new(&mut y, width);
    with_elements(op, |inputs, parameters| match Heads::of(op.kind) {
        None => convolution::forward(op.kind, inputs[0], parameters, sequences, &rows),
        Some(heads) => {
            sequence::forward(&Operands::new(heads, inputs, parameters), sequences, &rows);
        }
    })?;
    tensor(y, &[tokens, width])
}

fn backward<N: Element>(
    op: Recurrent<'_>,
    sequences: &[Range<usize>],
    dy: &Tensor,
    want_parameters: bool,
) -> Result<RecurrentGradients> {
    let (tokens, widths, dy) = (dy.dim(0)?, op.kind.input_widths(), view_as::<N>(dy)?);
    let dy = Rows::new(&dy, op.kind.output_width());
    let mut gradients: Vec<_> = widths.iter().map(|width| unwritten::<N>(tokens, *width)).collect();
    let rows = gradients.iter_mut().zip(widths).map(|(all, width)| SharedRows::new(all, width));
    let rows: Vec<_> = rows.collect();
    let parameters = with_elements(op, |inputs, parameters| match Heads::of(op.kind) {
        None => {
            let (x, dx) = ([inputs[0], dy], &rows[0]);
            convolution::backward(op.kind, x, parameters, sequences, dx, want_parameters)
        }
        Some(heads) => {
            sequence::backward(&Operands::new(heads, inputs, parameters), sequences, dy, &rows)
        }
    })?;
    let inputs = gradients.into_iter().zip(op.inputs).map(|(all, like)| tensor(all, like.dims()));
    let parameters = parameters.into_iter().zip(op.parameters).filter(|_| want_parameters);
    Ok(RecurrentGradients {
        inputs: inputs.collect::<Result<_>>()?,
        parameters: parameters
            .map(|(all, like)| tensor(all, like.dims()))
            .collect::<Result<_>>()?,
    })
}

impl RecurrentOps for CpuRecurrent {
    fn forward(&self, op: Recurrent<'_>, sequences: &[Range<usize>]) -> Result<Tensor> {
        let tokens = op.check_forward(sequences)?;
        dispatch_dtype!(op, N => forward::<N>(op, sequences, tokens))
    }

    fn backward(
        &self,
        op: Recurrent<'_>,
        sequences: &[Range<usize>],
        dy: &Tensor,
        want_parameters: bool,
    ) -> Result<RecurrentGradients> {
        op.check_backward(sequences, dy)?;
        dispatch_dtype!(op, N => backward::<N>(op, sequences, dy, want_parameters))
    }

    fn decode(&self, op: Recurrent<'_>, spans: &[StateSpan], states: &Tensor) -> Result<Tensor> {
        let (tokens, width) = (op.check_decode(spans, states)?, op.kind.output_width());
        let mut y = unwritten(tokens, width);
        let rows = SharedRows::new(&mut y, width);
        with_elements(op, |inputs, parameters| {
            let decode = |states: &mut [f32]| match Heads::of(op.kind) {
                None => convolution::decode(op.kind, inputs[0], parameters, spans, states, &rows),
                Some(heads) => {
                    step::decode(&Operands::new(heads, inputs, parameters), spans, states, &rows);
                }
            };
            // A convolution over one token has no state, and candle does not edit an empty tensor.
            if states.elem_count() == 0 {
                decode(&mut []);
                return Ok(());
            }
            edit(states, decode)
        })??;
        tensor(y, &[tokens, width])
    }
}
