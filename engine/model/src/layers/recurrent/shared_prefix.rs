//! Recurrences over examples that share a prefix.
//!
//! A kernel reads an example from consecutive rows. So each example gets a copy of its prefix's inputs,
//! and keeps only its own outputs. The recurrence repeats the prefix, but the layers around it do not.
//!
//! ```text
//!   pass      P a b c          P is the prefix; a, b and c are the own rows of three examples
//!   gathered  P a | P b | P c
//! ```
//!
//! No more rows are gathered at a time than the pass has. Estimates count on that.

use std::ops::Range;

use fleetune_compute::ops::{Backend, Recurrent, RecurrentGradients, Span};
use fleetune_compute::tensor::{DType, Tensor};
use fleetune_spec::Recurrence;

use crate::Result;

/// Consecutive examples, each after its prefix.
#[derive(Debug, Default, PartialEq, Eq)]
struct Gathered {
    /// The row of the pass for each gathered row.
    rows: Vec<u32>,
    /// The gathered rows of each example.
    sequences: Vec<Range<usize>>,
    /// The gathered rows that are the examples' own.
    own: Vec<u32>,
    /// The row of the pass at which the own rows begin.
    start: usize,
}

impl Gathered {
    /// Divides the examples of a pass of `tokens` rows.
    fn all(kind: Recurrence, spans: &[Span], tokens: usize) -> Vec<Self> {
        let reach = match kind {
            Recurrence::Convolution { kernel, dilation, .. } => (kernel - 1) * dilation,
            Recurrence::DeltaRule { .. } | Recurrence::StateSpace { .. } => usize::MAX,
        };
        let mut all: Vec<Self> = Vec::new();
        for Span { q, prefix, .. } in spans {
            let prefix = prefix.end - prefix.len().min(reach)..prefix.end;
            let fits = |last: &mut Self| last.rows.len() + prefix.len() + q.len() <= tokens;
            let mut last = all.pop_if(fits).unwrap_or(Self { start: q.start, ..Self::default() });
            let first = last.rows.len();
            last.rows.extend(prefix.chain(q.clone()).map(|row| row as u32));
            let end = last.rows.len();
            last.own.extend((end - q.len()..end).map(|row| row as u32));
            last.sequences.push(first..end);
            all.push(last);
        }
        all
    }

    /// Returns the gathered rows of each input.
    fn inputs(&self, ops: &dyn Backend, inputs: &[Tensor]) -> Result<Vec<Tensor>> {
        inputs.iter().map(|x| ops.gather(x, &self.rows)?.to_dtype(x.dtype())).collect()
    }

    /// Returns a view of the examples' own rows in a tensor of the pass.
    fn own_rows(&self, x: &Tensor) -> Result<Tensor> {
        x.narrow(0, self.start, self.own.len())
    }

    /// Returns the gradient of the gathered outputs, which is 0 for the copies of a prefix.
    fn output_gradient(&self, ops: &dyn Backend, dy: &Tensor) -> Result<Tensor> {
        let gathered = Tensor::zeros((self.rows.len(), dy.dim(1)?), DType::F32, &ops.device())?;
        ops.scatter_add(&gathered, &self.own, &self.own_rows(dy)?.to_dtype(DType::F32)?)?;
        gathered.to_dtype(dy.dtype())
    }
}

/// Computes the output, `[T, output_width]`.
pub(super) fn forward(ops: &dyn Backend, op: Recurrent<'_>, spans: &[Span]) -> Result<Tensor> {
    let (tokens, dtype) = (op.inputs[0].dim(0)?, op.inputs[0].dtype());
    let y = Tensor::zeros((tokens, op.kind.output_width()), dtype, &ops.device())?;
    for part in Gathered::all(op.kind, spans, tokens) {
        let inputs = part.inputs(ops, op.inputs)?;
        let all = ops.recurrent().forward(Recurrent { inputs: &inputs, ..op }, &part.sequences)?;
        drop(inputs);
        part.own_rows(&y)?.assign(&ops.gather(&all, &part.own)?.to_dtype(dtype)?)?;
    }
    Ok(y)
}

/// Computes the gradients of [`forward`]. Those of a prefix are summed over its examples in f32.
pub(super) fn backward(
    ops: &dyn Backend,
    op: Recurrent<'_>,
    spans: &[Span],
    dy: &Tensor,
    want_parameters: bool,
) -> Result<RecurrentGradients> {
    let zeros = |like: &Tensor| Tensor::zeros(like.dims(), DType::F32, &ops.device());
    let sums = op.inputs.iter().map(zeros).collect::<Result<Vec<_>>>()?;
    let parameters = op.parameters.iter().filter(|_| want_parameters).map(zeros);
    let parameters = parameters.collect::<Result<Vec<_>>>()?;
    for part in Gathered::all(op.kind, spans, dy.dim(0)?) {
        let terms = {
            let dy = part.output_gradient(ops, dy)?;
            let op = Recurrent { inputs: &part.inputs(ops, op.inputs)?, ..op };
            ops.recurrent().backward(op, &part.sequences, &dy, want_parameters)?
        };
        for (sum, term) in sums.iter().zip(terms.inputs) {
            ops.scatter_add(sum, &part.rows, &term.to_dtype(DType::F32)?)?;
        }
        for (sum, term) in parameters.iter().zip(terms.parameters) {
            ops.add(sum, &term)?;
        }
    }
    let inputs = sums.into_iter().map(|sum| sum.to_dtype(dy.dtype())).collect::<Result<_>>()?;
    Ok(RecurrentGradients { inputs, parameters })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A row of 6 tokens, and two rows of 2 that borrow its first 5.
    fn spans() -> [Span; 3] {
        let borrowing = |own: Range<usize>| Span { prefix: 0..5, ..Span::causal(own) };
        [Span::causal(0..6), borrowing(6..8), borrowing(8..10)]
    }

    #[test]
    fn no_more_rows_are_gathered_than_the_pass_has() {
        let kind = Recurrence::DeltaRule { key_heads: 1, value_heads: 1, key_dim: 1, value_dim: 1 };
        let parts = Gathered::all(kind, &spans(), 10);
        let rows = Vec::from_iter(parts.iter().map(|part| &part.rows[..]));
        assert_eq!(rows, [&[0, 1, 2, 3, 4, 5][..], &[0, 1, 2, 3, 4, 6, 7], &[0, 1, 2, 3, 4, 8, 9]]);
        assert_eq!((parts[2].start, &parts[2].own[..]), (8, &[5, 6][..]));
    }

    #[test]
    fn a_convolution_reads_only_the_end_of_a_prefix() {
        let kind = Recurrence::Convolution { channels: 1, kernel: 3, dilation: 1, silu: false };
        let parts = Gathered::all(kind, &spans(), 10);
        assert_eq!(parts[0].rows, [0, 1, 2, 3, 4, 5, 3, 4, 6, 7]);
        assert_eq!(parts[0].sequences, [0..6, 6..10]);
        assert_eq!(parts[1].rows, [3, 4, 8, 9]);
    }
}
