//! Bans of the kernels that fail their comparisons.
//!
//! ```text
//!   all trials ─▶ blame ─▶ ban ─▶ the trials that launched those kernels ─┐
//!                   ▲─────────────────────────────────────────────────────┘
//! ```
//!
//! The GPU's account tells which kernels a trial launched, so a new kernel needs only its case.

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::sync::Arc;

use fleetune_basics::FailureKind;

use super::blame::{Evidence, Verdict, alternatives, passes, suspects};
use super::trial::Trial;
use crate::gpu::crashes::{self, CRASHED_KERNELS, crashed_kernels};
use crate::gpu::fault::handle_fault;
use crate::gpu::late_bans::EARLIER_BANS;
use crate::gpu::twins::BANNED_KERNELS;
use crate::gpu::{
    Fault, Gpu, PLEASE_REPORT, TRANSFER, fast_kernels, known_kernels, uses_tensor_cores,
};
use crate::ops::Cuda;
use crate::tensor::{DType, GpuTensor, Tensor};
use crate::{EngineError, Result};

/// The entry of a list of bans that stands for all kernels with a plain twin.
const FAST: &str = "fast";

/// Returns the error for a GPU that is not used at all.
pub(super) fn unusable(why: &str) -> EngineError {
    EngineError::machine(format!(
        "this GPU computes wrong results ({why}), so it is not used; {PLEASE_REPORT}"
    ))
}

/// Parses the `list` of bans in a `variable`.
pub(super) fn listed_kernels(variable: &str, list: &str) -> Result<Vec<String>> {
    let known = LazyCell::new(known_kernels);
    let mut kernels = Vec::new();
    for name in list.split(',').map(str::trim).filter(|it| !it.is_empty()) {
        if name == FAST {
            kernels.extend(fast_kernels());
        } else if known.contains(name) {
            kernels.push(name.to_owned());
        } else {
            let known = Vec::from_iter(known.iter().map(String::as_str)).join(", ");
            return Err(EngineError::input(format!(
                "{variable} lists `{name}`, which is no kernel; expected `{FAST}` or some of {known}"
            )));
        }
    }
    Ok(kernels)
}

/// Bans kernels until each trial passes or is refused.
pub(super) fn ban_failures(cuda: &Cuda, trials: &[Trial<'_>]) -> Result<()> {
    let gpu = cuda.gpu();
    for (variable, why) in [
        (BANNED_KERNELS, format!("listed in {BANNED_KERNELS}")),
        (EARLIER_BANS, "failed a check of an earlier attempt on this agent".into()),
    ] {
        let listed = std::env::var_os(variable).unwrap_or_default();
        for kernel in listed_kernels(variable, &listed.to_string_lossy())? {
            gpu.ban(&kernel, &why);
        }
    }
    let crashed = crashed_kernels().join(",");
    for kernel in listed_kernels(CRASHED_KERNELS, &crashed)? {
        gpu.ban(&kernel, "its check has crashed");
    }
    // Every trial uploads, and a wrong table could make a correct kernel fault.
    if !copies_arrive(gpu).map_err(|error| with_remedy(gpu, error, TRANSFER, &[TRANSFER]))? {
        gpu.ban(TRANSFER, "a copy through page-locked memory differs");
    }
    // Opening cuBLAS launches products, which must not count for the trial that needs it first.
    let (_, launched) = traced(gpu, || cuda.cublas_path());
    let products = Vec::from_iter(launched.into_iter().filter(|kernel| uses_tensor_cores(kernel)));
    gpu.synchronize().map_err(|error| with_remedy(gpu, error, "cuBLAS", &products))?;
    let mut first_failure = (!crashed.is_empty()).then(|| format!("crashes in {crashed}"));
    // A ban can also move other operations to their twins, so the last round must ban nothing.
    loop {
        let before = gpu.bans().len();
        round(gpu, trials, &mut first_failure)?;
        if gpu.bans().len() == before {
            return Ok(());
        }
    }
}

/// Runs all trials, and again those whose kernels it suspects.
fn round(gpu: &Gpu, trials: &[Trial<'_>], first_failure: &mut Option<String>) -> Result<()> {
    let mut all = Vec::new();
    for trial in trials {
        all.push(observe(gpu, trial, &all)?);
    }
    if first_failure.is_none() {
        *first_failure = all.iter().find_map(Evidence::failure).map(str::to_owned);
    }
    let (mut blamed, mut failures) = (Vec::new(), Vec::new());
    loop {
        let suspects = suspects(&all);
        if suspects.is_empty() {
            break;
        }
        for (kernel, why) in suspects {
            gpu.ban(kernel, why);
            blamed.push((kernel, why.to_owned()));
        }
        for (index, trial) in trials.iter().enumerate() {
            if !all[index].kernels.iter().all(|kernel| gpu.allows(kernel)) {
                let again = observe(gpu, trial, &all)?;
                let earlier = std::mem::replace(&mut all[index], again);
                if earlier.failure().is_some() {
                    failures.push((index, earlier));
                }
            }
        }
    }
    for (suspect, why) in blamed {
        for kernel in alternatives(suspect, &failures, &all) {
            gpu.ban(kernel, &why);
        }
    }
    // No kernel explains such a failure.
    if let Some(why) = all.iter().find_map(Evidence::failure) {
        return Err(unusable(why));
    }
    let refused = all.iter().filter(|it| it.verdict == Verdict::Refused).count();
    if let Some(why) = first_failure.as_deref().filter(|_| 2 * refused > all.len()) {
        return Err(unusable(why));
    }
    // A refused trial has checked none of its kernels.
    for (trial, _) in trials.iter().zip(&all).filter(|(_, it)| it.verdict == Verdict::Refused) {
        let (_, kernels) = traced(gpu, || gpu.rehearse(&trial.measure));
        for kernel in kernels.into_iter().filter(|kernel| passes(&all, kernel) == 0) {
            gpu.ban(kernel, &format!("{}: its check needs another banned kernel", trial.op));
        }
    }
    Ok(())
}

fn copies_arrive(gpu: &Arc<Gpu>) -> Result<bool> {
    let elements: Vec<u32> = (1..=1001).collect();
    let pinned = GpuTensor::pinned_zeros(gpu, elements.len(), DType::U32)?;
    pinned.assign(&GpuTensor::upload(gpu, &elements, elements.len())?, 1.0)?;
    Ok(Tensor::from(pinned.copy()?).to_vec1::<u32>()? == elements)
}

/// Returns the result of `work` and its kernels, apart from copies.
fn traced<T>(gpu: &Gpu, work: impl FnOnce() -> T) -> (T, BTreeSet<&'static str>) {
    gpu.account(true);
    let result = work();
    let launched = gpu.account(false).unwrap_or_default().kernels.into_keys();
    (result, launched.filter(|it| !["clear", "copy", TRANSFER].contains(it)).collect())
}

/// Runs a trial. Fails for errors that say nothing about its results.
fn observe(gpu: &Gpu, trial: &Trial<'_>, earlier: &[Evidence]) -> Result<Evidence> {
    let (outcome, kernels) = traced(gpu, &trial.measure);
    let is_refused = handle_fault(gpu, Fault::Banned);
    gpu.synchronize().map_err(|error| {
        let fewest = kernels.iter().map(|it| passes(earlier, it)).min();
        let new = kernels.iter().copied().filter(|it| Some(passes(earlier, it)) == fewest);
        with_remedy(gpu, error, trial.op, &Vec::from_iter(new))
    })?;
    let verdict = match outcome {
        Err(error) if error.kind() == FailureKind::OutOfMemory => return Err(error),
        Err(_) if is_refused => Verdict::Refused,
        outcome => trial.report(outcome).failure().map_or(Verdict::Passed, Verdict::Failed),
    };
    Ok(Evidence { kernels, verdict })
}

/// Records the suspected kernels of a lasting error, and adds how the next process can leave them out.
fn with_remedy(gpu: &Gpu, error: EngineError, op: &str, suspects: &[&str]) -> EngineError {
    if gpu.health().is_ok() {
        return error;
    }
    let suspects = crashes::blamed(suspects);
    crashes::record(&suspects);
    let bans = gpu.bans();
    let list = Vec::from_iter(bans.keys().map(String::as_str).chain(suspects)).join(",");
    EngineError::machine(format!(
        "the check of `{op}` failed: {error}; please report it, and set {BANNED_KERNELS}={list} to use this GPU for other work"
    ))
}
