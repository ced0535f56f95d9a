//! Explanation for a job that has had its regular retries.

use fleetune_shared::view::{GpuVerdict, Verdict};

use crate::state::jobs::faults::OtherMachine;
use crate::state::{Job, ResourceRequest, State};

/// Returns the machine that such a job waits for, and its last error, unless it fits a GPU now.
pub(super) fn reason(state: &State, job: &Job, gpus: &[GpuVerdict]) -> Option<String> {
    let failure = job.failure.as_ref().filter(|it| it.kind.is_some())?;
    let fits = gpus.iter().any(|gpu| gpu.verdict == Verdict::Fits);
    if fits || !ResourceRequest::for_job(job).awaits_other_machine {
        return None;
    }
    let other = match state.other_machine(job, &failure.agent)? {
        OtherMachine::Agent(agent) => format!("`{agent}`, where it has not failed"),
        OtherMachine::Allocation => "an allocation on another machine".into(),
    };
    Some(format!(
        "waits for {other}, after {} faults in a row, the last on `{}`: {}",
        job.machine_failures,
        failure.agent,
        failure.message.lines().next().unwrap_or_default()
    ))
}
