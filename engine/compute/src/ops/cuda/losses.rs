//! Cross-entropy and log-probabilities over rows of logits.

use super::{Cuda, ids_within, require, require_tensor};
use crate::Result;
use crate::gpu::{Arg, Launch};
use crate::tensor::{DType, GpuTensor, Tensor};

pub(super) fn cross_entropy(
    cuda: &Cuda,
    logits: &GpuTensor,
    targets: &[u32],
    smoothing: f64,
) -> Result<f64> {
    let rows = Rows::new(cuda, logits, targets)?;
    let args = [
        Arg::In(logits),
        Arg::In(&rows.targets),
        Arg::Out(&rows.results),
        rows.vocab,
        Arg::F64(smoothing),
    ];
    Ok(rows.run("cross_entropy", &args)?.iter().sum())
}

pub(super) fn cross_entropy_backward(
    cuda: &Cuda,
    logits: &GpuTensor,
    targets: &[u32],
    smoothing: f64,
    scale: f64,
) -> Result<f64> {
    let rows = Rows::new(cuda, logits, targets)?;
    let args = [
        Arg::InOut(logits),
        Arg::In(&rows.targets),
        Arg::Out(&rows.results),
        rows.vocab,
        Arg::F64(smoothing),
        Arg::F64(scale),
    ];
    Ok(rows.run("cross_entropy_backward", &args)?.iter().sum())
}

pub(super) fn log_probs(cuda: &Cuda, logits: &GpuTensor, targets: &[u32]) -> Result<Vec<f64>> {
    let rows = Rows::new(cuda, logits, targets)?;
    let args = [Arg::In(logits), Arg::In(&rows.targets), Arg::Out(&rows.results), rows.vocab];
    rows.run("log_probs", &args)
}

pub(super) fn log_probs_backward(
    cuda: &Cuda,
    logits: &GpuTensor,
    targets: &[u32],
    dlogps: &[f64],
) -> Result<()> {
    let rows = Rows::new(cuda, logits, targets)?;
    require(dlogps.len() == targets.len(), || {
        format!("{} gradients for {} rows", dlogps.len(), targets.len())
    })?;
    let dlogps: Vec<f32> = dlogps.iter().map(|dlogp| *dlogp as f32).collect();
    let dlogps = GpuTensor::upload(&cuda.gpu, &dlogps, dlogps.len())?;
    let args = [Arg::InOut(logits), Arg::In(&rows.targets), Arg::In(&dlogps), rows.vocab];
    cuda.gpu.launch(&Launch::new("log_probs_backward", targets.len(), &args))
}

pub(super) fn log_collisions(cuda: &Cuda, logits: &GpuTensor) -> Result<Vec<f64>> {
    // The targets are not used.
    let rows = Rows::new(cuda, logits, &vec![0; logits.dims()[0]])?;
    rows.run("log_collisions", &[Arg::In(logits), Arg::Out(&rows.results), rows.vocab])
}

/// Logits after the shape check, with an f64 result for each row.
struct Rows<'a> {
    cuda: &'a Cuda,
    targets: GpuTensor,
    results: GpuTensor,
    vocab: Arg<'static>,
}

impl<'a> Rows<'a> {
    fn new(cuda: &'a Cuda, logits: &GpuTensor, targets: &[u32]) -> Result<Self> {
        let (count, vocab) = logits.layout().shape().dims2()?;
        require_tensor(logits, &[count, vocab], &[DType::F32])?;
        ids_within(targets, count, vocab)?;
        let targets = GpuTensor::upload(&cuda.gpu, targets, count)?;
        let results = cuda.new_tensor(&[count], DType::F64)?;
        Ok(Self { cuda, targets, results, vocab: Arg::size(vocab)? })
    }

    /// Runs a kernel with one block per row and returns the results.
    fn run(&self, kernel: &'static str, args: &[Arg<'_>]) -> Result<Vec<f64>> {
        self.cuda.gpu.launch(&Launch::new(kernel, self.results.count(), args))?;
        Tensor::from(self.results.clone()).to_vec1()
    }
}
