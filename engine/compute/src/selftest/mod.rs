//! Checks the results of this machine and measures its speed: every operation of a backend is
//! compared with the f32 CPU backend.
//!
//! ```text
//!   cases ─ inputs ─┬─▶ F32Cpu ─────────────────────┬─▶ compare ─▶ Report
//!                   └─▶ the backend on its device ──┘
//! ```
//!
//! Inputs are the same on every machine. Neighbours: `fleetune selftest` prints the reports, and
//! the tests of `ops::cuda` run the same cases with the host shim.

#[cfg(test)]
mod ban_tests;
mod blame;
mod case;
pub(crate) mod cases;
pub mod host;
pub mod on_request;
pub(crate) mod optimizer;
mod random;
mod report;
mod screening;
mod size;
mod trial;

use std::time::{Duration, Instant};

use crate::tensor::slices::view;
use crate::tensor::{DType, Device, Tensor};

use self::case::Case;
pub use self::report::{Measured, Report, Unit};
pub use self::size::Size;
use self::trial::Trial;
use crate::Result;
use crate::ops::{Backend, Cuda, F32Cpu};

/// Compares every operation of `ops` with [`F32Cpu`], and runs each for about `each` to measure
/// its speed.
///
/// # Errors
/// If the reference or a transfer fails. If an operation of `ops` fails, its [`Report`] has the
/// error.
pub fn run(ops: &dyn Backend, size: &Size, each: Duration) -> Result<Vec<Report>> {
    cases::all(size)?.iter().map(|case| run_case(case, ops, each)).collect()
}

/// Compares the kernels of a GPU that [`run`] may not reach at a given size: those for certain
/// shapes, images and INT8, and the optimizers. Tensors are small, so speeds say little. The CPU has no
/// such kernels.
///
/// # Errors
/// As [`run`].
pub fn run_other_kernels(ops: &dyn Backend) -> Result<Vec<Report>> {
    if ops.device().is_cpu() {
        return Ok(Vec::new());
    }
    let mut cases = cases::special_shapes()?;
    cases.extend(cases::on_request(ops)?);
    let reports = cases.iter().map(|case| run_case(case, ops, Duration::ZERO));
    reports.chain(optimizer::reports(ops).into_iter().map(Ok)).collect()
}

/// Checks in well under a second that `ops` computes correct results: every operation on small
/// tensors, and every kernel of a GPU that activations of this dtype use.
///
/// # Errors
/// [`EngineError::Basic`] of the kind `Machine` that names an operation with a wrong result.
pub fn check(ops: &dyn Backend) -> Result<()> {
    let reports = [run(ops, &Size::small(), Duration::ZERO)?, run_other_kernels(ops)?].concat();
    reports.iter().find_map(Report::failure).map_or(Ok(()), |why| Err(screening::unusable(&why)))
}

/// Runs the comparisons of [`check`], and bans the kernels that fail them ([`Gpu::bans`]). Operations
/// then use a plain twin, which is compared too, or fail with [`Fault::Banned`]. The kernels that
/// only images or INT8 products need are left to spot checks.
///
/// # Errors
/// If most operations are lost, the GPU is full, or a kernel causes a [`Fault::Lasting`].
///
/// [`Gpu::bans`]: crate::gpu::Gpu::bans
/// [`Fault::Banned`]: crate::gpu::Fault::Banned
/// [`Fault::Lasting`]: crate::gpu::Fault::Lasting
pub fn screen(cuda: &Cuda) -> Result<()> {
    screen_with(cuda, Vec::new())
}

fn screen_with(cuda: &Cuda, more: Vec<Case>) -> Result<()> {
    let mut cases = cases::all(&Size::small())?;
    cases.extend(cases::special_shapes()?);
    cases.extend(more);
    let trials = cases.iter().map(|case| trial(case, cuda, Duration::ZERO));
    let trials = trials.chain(optimizer::trials(cuda).into_iter().map(Ok));
    screening::ban_failures(cuda, &trials.collect::<Result<Vec<_>>>()?)
}

/// Tolerance with bf16 activations: ten roundings to bf16. Most operations need two. The backward
/// pass of attention multiplies rounded probabilities, their rounded gradients and rounded inputs.
const BF16_TOLERANCE: f64 = 10.0 / 256.0;

pub(crate) fn run_case(case: &Case, ops: &dyn Backend, each: Duration) -> Result<Report> {
    Ok(trial(case, ops, each)?.run())
}

/// Computes the reference of a case.
fn trial<'a>(case: &'a Case, ops: &'a dyn Backend, each: Duration) -> Result<Trial<'a>> {
    let mut inputs = copy_inputs(case, &Device::Cpu)?;
    for input in case.activations {
        // The reference gets the same rounded inputs as the backend.
        inputs[*input] = inputs[*input].to_dtype(ops.activations())?.to_dtype(DType::F32)?;
    }
    let expected = to_f64(&(case.run)(&F32Cpu, &inputs)?)?;
    let halved = ops.activations() == DType::BF16;
    let measure = move || -> Result<Measured> {
        let (results, first) = timed(case, ops)?;
        let difference = difference(&to_f64(&results)?, &expected);
        drop(results);
        let seconds = if each.is_zero() { first.as_secs_f64() } else { seconds(case, ops, each)? };
        Ok(Measured { difference, per_second: case.work.amount() / seconds })
    };
    Ok(Trial {
        op: case.op,
        tolerance: if halved { case.tolerance.max(BF16_TOLERANCE) } else { case.tolerance },
        unit: case.work.unit(),
        measure: Box::new(measure),
    })
}

/// Copies the inputs to `device`, because operations modify them.
fn copy_inputs(case: &Case, device: &Device) -> Result<Vec<Tensor>> {
    case.inputs.iter().map(|input| input.copy()?.to_device(device)).collect()
}

/// Copies the inputs to the device of `ops`, with activations in its dtype.
fn prepared(case: &Case, ops: &dyn Backend) -> Result<Vec<Tensor>> {
    let mut inputs = copy_inputs(case, &ops.device())?;
    for input in case.activations {
        inputs[*input] = ops.as_activation(&inputs[*input])?;
    }
    Ok(inputs)
}

fn to_f64(tensors: &[Tensor]) -> Result<Vec<Vec<f64>>> {
    tensors.iter().map(elements_as_f64).collect()
}

fn elements_as_f64(tensor: &Tensor) -> Result<Vec<f64>> {
    let flat = Tensor::from(tensor.to_cpu()?.contiguous()?.flatten_all()?);
    if !matches!(flat.dtype(), DType::F32 | DType::BF16) {
        return flat.to_dtype(DType::F64)?.to_vec1();
    }
    // candle converts one element at a time.
    let floats = flat.to_dtype(DType::F32)?;
    let elements = view(&floats)?;
    Ok(elements.iter().copied().map(f64::from).collect())
}

/// Returns the largest |found − expected| / (|expected| + root mean square of the tensor), or
/// infinity if shapes differ or a value is NaN.
fn difference(found: &[Vec<f64>], expected: &[Vec<f64>]) -> f64 {
    if !found.iter().map(Vec::len).eq(expected.iter().map(Vec::len)) {
        return f64::INFINITY;
    }
    let of_tensor = |(found, expected): (&Vec<f64>, &Vec<f64>)| {
        let squares: f64 = expected.iter().map(|x| x * x).sum();
        let typical = (squares / expected.len() as f64).sqrt();
        let of_number = |(found, expected): (&f64, &f64)| {
            let difference = (found - expected).abs();
            let relative =
                if difference == 0.0 { 0.0 } else { difference / (expected.abs() + typical) };
            if relative.is_nan() { f64::INFINITY } else { relative }
        };
        found.iter().zip(expected).map(of_number).fold(0.0, f64::max)
    };
    found.iter().zip(expected).map(of_tensor).fold(0.0, f64::max)
}

/// Runs a case once, and returns its results and its time without the copy of the inputs.
fn timed(case: &Case, ops: &dyn Backend) -> Result<(Vec<Tensor>, Duration)> {
    let (device, inputs) = (ops.device(), prepared(case, ops)?);
    device.synchronize()?;
    let began = Instant::now();
    let results = (case.run)(ops, &inputs)?;
    device.synchronize()?;
    Ok((results, began.elapsed()))
}

/// Returns the median time of one run.
fn seconds(case: &Case, ops: &dyn Backend, each: Duration) -> Result<f64> {
    let (mut spent, mut times) = (Duration::ZERO, Vec::new());
    while spent < each {
        let (_, time) = timed(case, ops)?;
        spent += time;
        times.push(time);
    }
    times.sort();
    Ok(times[times.len() / 2].as_secs_f64())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ops::Bf16Cpu;

    #[test]
    fn the_twin_is_equal_to_itself() {
        let reports = run(&F32Cpu, &Size::odd(), Duration::ZERO).unwrap();
        assert!(reports.len() > 25);
        for report in reports {
            let measured = report.outcome.as_ref().unwrap();
            assert_eq!(measured.difference, 0.0, "{}", report.op);
            assert!(report.passed() && measured.per_second > 0.0);
        }
    }

    #[test]
    fn activations_in_bf16_stay_near_their_twins() {
        // Even sizes, for which GEMMs do not fall back to the f32 backend.
        let size = Size { tokens: 38, hidden: 78, inner: 132, rank: 4, ..Size::odd() };
        let mixed = Bf16Cpu::default();
        let reports = run(&mixed, &size, Duration::ZERO).unwrap();
        let off = |report: &Report| report.outcome.as_ref().is_ok_and(|m| m.difference > 0.0);
        let failed: Vec<&Report> = reports.iter().filter(|report| !report.passed()).collect();
        assert!(failed.is_empty(), "{failed:?}");
        assert!(reports.iter().filter(|report| off(report)).count() > 10);
    }

    #[test]
    fn nan_or_missing_values_differ_infinitely() {
        let of = |found: &[f64]| difference(&[found.to_vec()], &[vec![1.0, -1.0]]);
        assert_eq!(of(&[1.0, -1.0]), 0.0);
        assert!((of(&[1.0, -1.2]) - 0.1).abs() < 1e-12);
        assert_eq!(of(&[1.0, f64::NAN]), f64::INFINITY);
        assert_eq!(of(&[1.0]), f64::INFINITY);
        assert_eq!(difference(&[vec![0.0]], &[vec![0.0]]), 0.0);
    }
}
