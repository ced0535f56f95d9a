//! Explanations for a job that an autoscaler can bring a GPU for.

use fleetune_shared::view::{GpuVerdict, Verdict};

use crate::state::{Job, ResourceRequest, State};

/// Returns the reason of a job that no connected agent can run.
pub(super) fn reason(state: &State, job: &Job) -> Option<String> {
    let autoscaler = state.supply().autoscaler_for(&ResourceRequest::for_job(job))?;
    let trouble = if autoscaler.is_failing { ", whose last ones have failed" } else { "" };
    Some(format!("waits for an allocation of {}{trouble}", autoscaler.title()))
}

/// Returns where to look, unless the job fits a GPU now.
pub(super) fn hint(state: &State, job: &Job, gpus: &[GpuVerdict]) -> Option<String> {
    if gpus.iter().any(|gpu| gpu.verdict == Verdict::Fits) {
        return None;
    }
    let autoscaler = state.supply().autoscaler_for(&ResourceRequest::for_job(job))?;
    let next = if autoscaler.is_failing {
        "tries again by itself after a failure; its output has the cause"
    } else {
        "can bring a GPU for it; its output says what its allocations wait for"
    };
    Some(format!("{} {next}", autoscaler.title()))
}
