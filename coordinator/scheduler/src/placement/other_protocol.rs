//! Assignments that an agent of another protocol number has not begun.

use fleetune_shared::view::JobPhase;

use crate::Liveness;
use crate::state::{Command, Report, State};

/// Time in which an agent that has joined again reports the attempts that it began meanwhile.
const BACKLOG_MS: u64 = 60_000;

/// Returns the commands that requeue the jobs which an agent of another number has not begun. Such
/// an agent is not sent its assignments, so the leader reports in its place.
pub(super) fn releases(state: &State, liveness: &Liveness, now_ms: u64) -> Vec<Command> {
    let release = |id| {
        let job = state.job(id)?;
        let lease = job.lease()?;
        let agent = state.agent(&lease.agent).filter(|agent| agent.has_other_protocol())?;
        // An agent that has not joined this leader may have begun the job during the outage.
        let opened_ms = liveness.opened_ms.get(&agent.name).copied().unwrap_or(0);
        let waited_ms = now_ms.saturating_sub(lease.since_ms.max(agent.joined_ms).max(opened_ms));
        if !liveness.is_connected(&agent.name) || waited_ms < BACKLOG_MS {
            return None;
        }
        let message = format!("agent `{}` {}", agent.name, agent.why_declined());
        let (agent, attempt) = (agent.name.clone(), job.attempt);
        let report = Report::Unreadable { message };
        Some(Command::Report { agent, job: id, attempt, report, now_ms })
    };
    state.in_phase(JobPhase::Assigned).iter().copied().filter_map(release).collect()
}
