//! The recurrences as plain loops in f64, which the kernels of all devices are compared with.

mod steps;

use std::ops::Range;

use self::steps::{Gradients, Token};
use super::{Recurrent, RecurrentGradients, RecurrentOps, StateSpan};
use crate::Result;
use crate::tensor::slices::{tensor, view};
use crate::tensor::{DType, Tensor};

/// Slow and exact implementation of [`RecurrentOps`]. It copies tensors from a GPU and back, and its
/// backward pass keeps the state of every token of a sequence.
#[derive(Clone, Copy, Debug, Default)]
pub struct RecurrentReference;

fn elements(tensor: &Tensor) -> Result<Vec<f64>> {
    let on_cpu = Tensor::from(tensor.to_cpu()?).to_dtype(DType::F32)?;
    Ok(view(&on_cpu)?.iter().copied().map(f64::from).collect())
}

/// Returns a tensor with the dtype and the device of `like`.
fn rounded(values: &[f64], dims: &[usize], like: &Tensor) -> Result<Tensor> {
    let values = values.iter().map(|value| *value as f32).collect();
    tensor(values, dims)?.to_dtype(like.dtype())?.to_device(&like.device())
}

/// The elements of a [`Recurrent`].
struct Operands<'a> {
    op: Recurrent<'a>,
    inputs: Vec<Vec<f64>>,
    parameters: Vec<Vec<f64>>,
}

impl<'a> Operands<'a> {
    fn read(op: Recurrent<'a>) -> Result<Self> {
        let all = |tensors: &[Tensor]| tensors.iter().map(elements).collect::<Result<_>>();
        Ok(Self { op, inputs: all(op.inputs)?, parameters: all(op.parameters)? })
    }

    fn token(&self, row: usize) -> Token<'_> {
        let inputs = self.inputs.iter().zip(self.op.kind.input_widths());
        let inputs = inputs.map(|(input, width)| &input[row * width..][..width]).collect();
        Token { kind: self.op.kind, inputs, parameters: &self.parameters }
    }

    fn output(&self, y: &[f64]) -> Result<Tensor> {
        let width = self.op.kind.output_width();
        rounded(y, &[y.len() / width, width], &self.op.inputs[0])
    }
}

impl RecurrentOps for RecurrentReference {
    fn forward(&self, op: Recurrent<'_>, sequences: &[Range<usize>]) -> Result<Tensor> {
        op.check_forward(sequences)?;
        let (operands, mut y) = (Operands::read(op)?, Vec::new());
        for rows in sequences {
            let mut state = vec![0.0; op.kind.state_elements()];
            y.extend(rows.clone().flat_map(|row| operands.token(row).step(&mut state)));
        }
        operands.output(&y)
    }

    fn backward(
        &self,
        op: Recurrent<'_>,
        sequences: &[Range<usize>],
        dy: &Tensor,
        want_parameters: bool,
    ) -> Result<RecurrentGradients> {
        op.check_backward(sequences, dy)?;
        let (operands, dy, width) = (Operands::read(op)?, elements(dy)?, op.kind.output_width());
        let zeros = |all: &[Tensor]| all.iter().map(|t| vec![0.0; t.elem_count()]).collect();
        let (mut inputs, mut parameters): (Vec<_>, Vec<_>) =
            (zeros(op.inputs), zeros(op.parameters));
        for rows in sequences {
            let mut states = vec![vec![0.0; op.kind.state_elements()]];
            let mut dstate = states[0].clone();
            for (before, row) in rows.clone().enumerate() {
                let mut state = states[before].clone();
                operands.token(row).step(&mut state);
                states.push(state);
            }
            for (row, states) in rows.clone().zip(states.windows(2)).rev() {
                let inputs = inputs.iter_mut().zip(op.kind.input_widths());
                let inputs = inputs.map(|(all, width)| &mut all[row * width..][..width]).collect();
                let to = Gradients { inputs, parameters: &mut parameters, state: &mut dstate };
                let dy = &dy[row * width..][..width];
                operands.token(row).step_backward([&states[0], &states[1]], dy, to);
            }
        }
        let tensors = |values: &[Vec<f64>], like: &[Tensor]| -> Result<Vec<Tensor>> {
            values
                .iter()
                .zip(like)
                .map(|(values, like)| rounded(values, like.dims(), like))
                .collect()
        };
        let wanted = if want_parameters { op.parameters } else { &[] };
        Ok(RecurrentGradients {
            inputs: tensors(&inputs, op.inputs)?,
            parameters: tensors(&parameters, wanted)?,
        })
    }

    fn decode(&self, op: Recurrent<'_>, spans: &[StateSpan], states: &Tensor) -> Result<Tensor> {
        op.check_decode(spans, states)?;
        let (operands, mut y) = (Operands::read(op)?, Vec::new());
        let (mut all, size) = (elements(states)?, op.kind.state_elements());
        for span in spans {
            let state = &mut all[span.slot * size..][..size];
            if span.starts {
                state.fill(0.0);
            }
            for row in span.rows.clone() {
                y.extend(operands.token(row).step(state));
                // Rounding after every token makes the results independent of where a span ends.
                state.iter_mut().for_each(|x| *x = f64::from(*x as f32));
            }
        }
        if size > 0 {
            states.overwrite(&all.iter().map(|x| *x as f32).collect::<Vec<_>>())?;
        }
        operands.output(&y)
    }
}
