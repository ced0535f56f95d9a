//! Checks of the operands of a recurrence, on which the kernels of all devices rely.

use std::ops::Range;

use fleetune_basics::Recurrence;

use super::{Recurrent, StateSpan};
use crate::tensor::{DType, Tensor};
use crate::{EngineError, Result};

fn unexpected(found: String) -> EngineError {
    EngineError::internal(format!("recurrence: {found}"))
}

fn check_matrix(name: &str, tensor: &Tensor, dims: [usize; 2], dtype: DType) -> Result<()> {
    if tensor.dims() == dims && tensor.dtype() == dtype && tensor.is_contiguous() {
        return Ok(());
    }
    let found = (tensor.dtype(), tensor.dims());
    Err(unexpected(format!("{name} is {found:?}, expected contiguous {:?}", (dtype, dims))))
}

/// Checks that `ranges` cover `tokens` rows in order.
fn check_rows<'a>(mut ranges: impl Iterator<Item = &'a Range<usize>>, tokens: usize) -> Result<()> {
    let follow =
        |end, rows: &Range<usize>| (rows.start == end && end <= rows.end).then_some(rows.end);
    if ranges.try_fold(0, follow) == Some(tokens) {
        return Ok(());
    }
    Err(unexpected(format!("the sequences do not cover {tokens} rows in order")))
}

impl Recurrent<'_> {
    /// Checks the sizes of the recurrence and its tensors, and returns the number of tokens.
    fn check_tensors(&self) -> Result<usize> {
        let kind = self.kind;
        let (valid, expected) = match kind {
            Recurrence::Convolution { channels, kernel, dilation, .. } => {
                let bias = (self.parameters.len() > 1).then_some(channels);
                (kernel * dilation > 0, [channels * kernel].into_iter().chain(bias).collect())
            }
            Recurrence::DeltaRule { key_heads, value_heads, key_dim, .. } => {
                (key_dim > 0 && value_heads.is_multiple_of(key_heads), vec![value_heads; 2])
            }
            Recurrence::StateSpace {
                heads, groups, state_dim, step_limits: [min, max], ..
            } => (state_dim > 0 && heads.is_multiple_of(groups) && min <= max, vec![heads; 3]),
        };
        if !valid || kind.output_width() == 0 {
            return Err(unexpected(format!("the sizes of {kind:?} are not valid")));
        }
        let found: Vec<usize> = self.parameters.iter().map(Tensor::elem_count).collect();
        let plain = |tensor: &Tensor| tensor.dtype() == DType::F32 && tensor.is_contiguous();
        if found != expected || !self.parameters.iter().all(plain) {
            let text = format!("parameters of {found:?} elements, expected {expected:?} in f32");
            return Err(unexpected(text));
        }
        let widths = kind.input_widths();
        if self.inputs.len() != widths.len() {
            let (found, expected) = (self.inputs.len(), widths.len());
            return Err(unexpected(format!("{found} inputs, expected {expected}")));
        }
        let tokens = self.inputs[0].dim(0)?;
        for (input, width) in self.inputs.iter().zip(widths) {
            check_matrix("an input", input, [tokens, width], self.dtype())?;
        }
        Ok(tokens)
    }

    /// Returns the dtype of the inputs, if they are valid.
    pub(crate) fn dtype(&self) -> DType {
        let narrow = self.inputs.first().is_some_and(|input| input.dtype() == DType::BF16);
        if narrow { DType::BF16 } else { DType::F32 }
    }

    /// Checks the operands of a forward pass, and returns the number of tokens.
    pub(crate) fn check_forward(&self, sequences: &[Range<usize>]) -> Result<usize> {
        let tokens = self.check_tensors()?;
        check_rows(sequences.iter(), tokens)?;
        Ok(tokens)
    }

    /// Does the same as [`Self::check_forward`] for a backward pass.
    pub(crate) fn check_backward(&self, sequences: &[Range<usize>], dy: &Tensor) -> Result<usize> {
        let tokens = self.check_forward(sequences)?;
        check_matrix("dy", dy, [tokens, self.kind.output_width()], self.dtype())?;
        Ok(tokens)
    }

    /// Does the same as [`Self::check_forward`] for a decoding pass.
    pub(crate) fn check_decode(&self, spans: &[StateSpan], states: &Tensor) -> Result<usize> {
        let (tokens, slots) = (self.check_tensors()?, states.dim(0)?);
        check_rows(spans.iter().map(|span| &span.rows), tokens)?;
        check_matrix("the state", states, [slots, self.kind.state_elements()], DType::F32)?;
        if self.dtype() != DType::F32 {
            return Err(unexpected("decoding of bf16 inputs, expected f32".into()));
        }
        let mut used: Vec<usize> = spans.iter().map(|span| span.slot).collect();
        used.sort_unstable();
        if !used.iter().chain([&slots]).is_sorted_by(|a, b| a < b) {
            return Err(unexpected(format!(
                "slots {used:?}, expected distinct ones below {slots}"
            )));
        }
        Ok(tokens)
    }
}
