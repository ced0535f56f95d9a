//! The tensors of a linear layer as slices of checked sizes.

use std::ops::Range;

use super::base::Matrix;
use crate::ops::{BatchedLinear, LinearTerms};
use crate::quant::{Weight, WeightView};
use crate::tensor::Tensor;
use crate::tensor::slices::{View, view};
use crate::{EngineError, Result};

/// Returns the elements of `tensor`, which must be f32 of the shape `dims`.
pub(super) fn shaped<'a>(what: &str, tensor: &'a Tensor, dims: &[usize]) -> Result<View<'a>> {
    if tensor.dims() != dims {
        let found = tensor.dims();
        return Err(EngineError::internal(format!("{what} of shape {found:?}, expected {dims:?}")));
    }
    view(tensor)
}

/// [`LinearTerms`] and the rows that they apply to.
pub(super) struct Run<'a> {
    pub(super) rows: Range<usize>,
    pub(super) low_rank: Option<[View<'a>; 2]>,
    pub(super) input_scale: Option<View<'a>>,
    pub(super) output_scale: Option<View<'a>>,
    pub(super) bias: Option<View<'a>>,
}

/// A [`BatchedLinear`].
pub(super) struct Layer<'a> {
    weight: WeightView<'a>,
    pub(super) outs: usize,
    /// Size of a row of the weight.
    pub(super) row_bytes: usize,
    pub(super) bias: Option<View<'a>>,
    pub(super) runs: Vec<Run<'a>>,
}

fn vector<'a>(what: &str, tensor: Option<&'a Tensor>, size: usize) -> Result<Option<View<'a>>> {
    tensor.map(|tensor| shaped(what, tensor, &[size])).transpose()
}

impl<'a> Run<'a> {
    fn new(rows: Range<usize>, terms: &'a LinearTerms, [outs, width]: [usize; 2]) -> Result<Self> {
        let low_rank = |[a, b]: &'a [Tensor; 2]| -> Result<_> {
            let rank = a.dim(0)?;
            Ok([shaped("LoRA's A", a, &[rank, width])?, shaped("LoRA's B", b, &[rank, outs])?])
        };
        Ok(Self {
            rows,
            low_rank: terms.low_rank.as_ref().map(low_rank).transpose()?,
            input_scale: vector("an input scale", terms.input_scale.as_ref(), width)?,
            output_scale: vector("an output scale", terms.output_scale.as_ref(), outs)?,
            bias: vector("a bias", terms.bias.as_ref(), outs)?,
        })
    }
}

impl<'a> Layer<'a> {
    /// Checks `layer` for inputs of the shape `[rows, width]`.
    pub(super) fn new(layer: &BatchedLinear<'a>, rows: usize, width: usize) -> Result<Self> {
        let outs = match *layer.weight.dims() {
            [outs, found] if found == width && outs > 0 && width > 0 => outs,
            ref dims => {
                let why = format!("a weight of shape {dims:?} for inputs of width {width}");
                return Err(EngineError::internal(why));
            }
        };
        let bytes = match layer.weight {
            Weight::F32(_) => 4 * outs * width,
            Weight::Quantized(weight) => weight.bytes(),
        };
        let weight = WeightView::new(layer.weight)?;
        let mut runs = Vec::with_capacity(layer.adapters.len());
        let mut free = 0;
        for (range, terms) in &layer.adapters {
            if range.start < free || range.end < range.start || range.end > rows {
                let why = format!("an adapter for rows {range:?}, expected within {free}..{rows}");
                return Err(EngineError::internal(why));
            }
            free = range.end;
            runs.push(Run::new(range.clone(), terms, [outs, width])?);
        }
        let bias = vector("a bias", layer.bias, outs)?;
        Ok(Self { weight, outs, row_bytes: bytes.div_ceil(outs), bias, runs })
    }

    pub(super) fn matrix(&self) -> Matrix<'_> {
        Matrix::new(self.weight.elements())
    }
}
