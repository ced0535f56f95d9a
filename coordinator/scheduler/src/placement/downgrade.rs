//! Assignments of agents that have returned with an older version.

use fleetune_shared::view::JobPhase;

use crate::state::queue::admission::too_old;
use crate::state::{Command, Report, ResourceRequest, State};

/// Returns the commands that put jobs back into the queue if their agents cannot read them. Such an
/// agent is not sent the job, so the leader reports in its place.
pub(super) fn releases(state: &State, now_ms: u64) -> Vec<Command> {
    let release = |id| {
        let job = state.job(id)?;
        let agent = state.agent(&job.lease()?.agent).filter(|agent| !agent.reads(job))?;
        let why = too_old(agent, &ResourceRequest::for_job(job));
        let (agent, attempt) = (agent.name.clone(), job.attempt);
        let report = Report::Unreadable { message: format!("agent `{agent}` {why}") };
        Some(Command::Report { agent, job: id, attempt, report, now_ms })
    };
    state.in_phase(JobPhase::Assigned).iter().copied().filter_map(release).collect()
}
