//! Linear layers with the same input: q, k and v, or gate and up.

use candle_core::Error;
use fleetune_compute::ops::Output;
use fleetune_compute::tensor::Tensor;

use crate::Result;
use crate::adapter::base::LinearSaved;
use crate::batch::Batch;
use crate::context::ForwardContext;
use crate::layers::linear::{Linear, accumulate_lora_a, lora_a_forward};
use crate::parameters::{Parameters, Weights};

/// `N` projections of one input: one linear layer each, or one fused layer whose output is split
/// (Phi-3's `qkv_proj` and `gate_up_proj`). Weights keep the layout of the files, so that adapters,
/// quantised blocks and saved models have the layers that other tools expect.
#[derive(Debug)]
pub(crate) struct Projections<const N: usize> {
    /// One layer, or `N`.
    pub(crate) linears: Vec<Linear>,
    /// Width of each projection.
    widths: [usize; N],
}

impl<const N: usize> Projections<N> {
    pub(crate) fn new(linears: Vec<Linear>, widths: [usize; N]) -> Self {
        Self { linears, widths }
    }

    /// Computes `N` outputs `[T, width]` from `[T, in]`, and returns the tensors kept by each
    /// linear layer.
    pub(crate) fn forward(
        &self,
        pass: &ForwardContext<'_>,
        weights: Weights<'_>,
        x: &Tensor,
    ) -> Result<([Tensor; N], Vec<LinearSaved>)> {
        let (mut outs, mut saved) = (Vec::new(), Vec::new());
        let xas = lora_a_forward(pass, weights, &self.linears, x)?;
        for (linear, low) in self.linears.iter().zip(xas) {
            let (y, kept) = linear.forward_with(pass, weights, x, low, Output::New)?;
            outs.push(y);
            saved.push(kept);
        }
        Ok((self.split(outs)?, saved))
    }

    /// Computes the outputs of [`Self::forward`] for rows with different adapters.
    pub(crate) fn decode(&self, batch: &Batch<'_>, x: &Tensor) -> Result<[Tensor; N]> {
        let ids: Vec<_> = self.linears.iter().map(|linear| linear.0).collect();
        self.split(batch.linears(&ids, x)?)
    }

    /// Returns the projections, given the output of each linear layer.
    fn split(&self, mut outs: Vec<Tensor>) -> Result<[Tensor; N]> {
        if let ([all], true) = (outs.as_slice(), N > 1) {
            let mut from = 0;
            let mut cut = |width: usize| {
                from += width;
                all.narrow(1, from - width, width)?.contiguous()
            };
            outs = self.widths.iter().map(|width| cut(*width)).collect::<Result<_, _>>()?;
        }
        let outs = outs.try_into().map_err(|outs: Vec<_>| {
            Error::Msg(format!("{} projections of one input, expected {N}", outs.len()))
        })?;
        Ok(outs)
    }

    /// Returns the gradient of the input in f32, summed over all projections, if `want_dx` is set.
    /// Adds to the gradients of trainable parameters.
    pub(crate) fn backward(
        &self,
        pass: &ForwardContext<'_>,
        parameters: &mut Parameters,
        dys: [Tensor; N],
        x: &Tensor,
        saved: &[LinearSaved],
        want_dx: bool,
    ) -> Result<Option<Tensor>> {
        if let ([linear], [saved]) = (self.linears.as_slice(), saved) {
            let dy = Tensor::cat(&dys, 1)?;
            drop(dys);
            return linear.backward(
                pass,
                parameters,
                &dy,
                x,
                saved,
                want_dx.then_some(Output::F32),
            );
        }
        let (mut sum, mut dlows) = (None, Vec::new());
        for ((linear, dy), saved) in self.linears.iter().zip(dys).zip(saved) {
            let output = want_dx.then(|| sum.take().map_or(Output::F32, Output::Accumulate));
            let (dx, dlow) =
                linear.backward_except_lora_a(pass, parameters, &dy, x, saved, output)?;
            sum = dx;
            dlows.push(dlow);
        }
        accumulate_lora_a(pass.ops, parameters, self.linears.iter().copied().zip(dlows), x)?;
        Ok(sum)
    }

    pub(crate) fn trained(&self, parameters: &Parameters) -> bool {
        self.linears.iter().any(|linear| parameters.trained(linear.0))
    }
}
