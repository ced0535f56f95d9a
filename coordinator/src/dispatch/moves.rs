//! Moves of running jobs that the leader decides.

use fleetune_scheduler::placement::moves::{Plan, plan_with_moves};
use fleetune_scheduler::placement::{self, Policy};
use fleetune_scheduler::state::moves::Move;
use fleetune_scheduler::state::{Command, State};
use fleetune_shared::JobId;

use super::planned::{Proposed, propose};
use crate::coordinator::Coordinator;
use crate::journal::LogLine;

/// Returns whether jobs move. They do not if the operator has turned that off.
pub(super) fn are_on(coordinator: &Coordinator) -> bool {
    coordinator.rules.moves_jobs
}

/// Returns the next plan.
pub(super) fn plan(coordinator: &Coordinator, policy: Policy, now_ms: u64) -> Plan {
    let liveness = coordinator.sessions.liveness();
    if !are_on(coordinator) {
        let commands = coordinator.state(|state| placement::plan(state, &liveness, policy, now_ms));
        return Plan { commands, next_move: None };
    }
    // The journal may read a file, so the state is not locked meanwhile.
    let state = coordinator.state(State::clone);
    let step_of = |id: JobId| coordinator.journal.latest(id).map(|it| it.step);
    plan_with_moves(&state, &liveness, policy, &step_of, now_ms)
}

/// Proposes a move, and writes its reason into the job's log.
pub(super) async fn begin(coordinator: &Coordinator, planned: Move, now_ms: u64) {
    let (job, attempt, text) = (planned.job, planned.attempt, format!("the job moves {planned}"));
    let entry = coordinator.entry(Command::Move(planned));
    if propose(coordinator, "a planned move", &entry).await == Proposed::Applied {
        tracing::info!(%job, "{text}");
        coordinator.journal.log(job, &LogLine { attempt, at_ms: now_ms, text });
    }
}
