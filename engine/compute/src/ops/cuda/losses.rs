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
    let dlogps = upload_gradients(cuda, dlogps, targets.len())?;
    let args = [Arg::InOut(logits), Arg::In(&rows.targets), Arg::In(&dlogps), rows.vocab];
    cuda.gpu.launch(&Launch::new("log_probs_backward", targets.len(), &args))
}

/// Runs a kernel that computes one number from each row.
pub(super) fn of_rows(cuda: &Cuda, kernel: &'static str, logits: &GpuTensor) -> Result<Vec<f64>> {
    // The targets are not used.
    let rows = Rows::new(cuda, logits, &vec![0; logits.dims()[0]])?;
    rows.run(kernel, &[Arg::In(logits), Arg::Out(&rows.results), rows.vocab])
}

pub(super) fn entropies_backward(
    cuda: &Cuda,
    logits: &GpuTensor,
    dentropies: &[f64],
) -> Result<()> {
    let (count, vocab) = logits.layout().shape().dims2()?;
    require_tensor(logits, &[count, vocab], &[DType::F32])?;
    let dentropies = upload_gradients(cuda, dentropies, count)?;
    let args = [Arg::InOut(logits), Arg::In(&dentropies), Arg::size(vocab)?];
    cuda.gpu.launch(&Launch::new("entropies_backward", count, &args))
}

/// Uploads one gradient for each of `rows` rows, as f32.
fn upload_gradients(cuda: &Cuda, gradients: &[f64], rows: usize) -> Result<GpuTensor> {
    require(gradients.len() == rows, || format!("{} gradients for {rows} rows", gradients.len()))?;
    let gradients: Vec<f32> = gradients.iter().map(|gradient| *gradient as f32).collect();
    GpuTensor::upload(&cuda.gpu, &gradients, rows)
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
