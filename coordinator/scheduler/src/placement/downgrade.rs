//! Assignments of agents that have returned with an older version.

use fleetune_shared::view::JobPhase;

use crate::state::{Command, Report, State};

/// Returns the commands that put jobs back into the queue if their agents cannot read them. Such an
/// agent is not sent the job, so the leader reports in its place.
pub(super) fn releases(state: &State, now_ms: u64) -> Vec<Command> {
    let release = |id| {
        let job = state.job(id)?;
        let agent = state.agent(&job.lease()?.agent).filter(|agent| !agent.reads(job))?;
        let report = Report::Unreadable { message: agent.cannot_read(job) };
        let (agent, attempt) = (agent.name.clone(), job.attempt);
        Some(Command::Report { agent, job: id, attempt, report, now_ms })
    };
    state.in_phase(JobPhase::Assigned).iter().copied().filter_map(release).collect()
}
