//! Stages of pipelines that need more than a command: tests of trials, and work that continues earlier work.

use std::sync::Arc;

use fleetune_scheduler::internal::pipelines::steps;
use fleetune_scheduler::state::{Command, State};
use fleetune_shared::JobId;

use super::planned::{Proposed, propose};
use crate::coordinator::Coordinator;
use crate::tasks::spawn_blocking;

/// Decides about the running pipelines. Proposes the steps with an operation, and returns the commands for all
/// else.
pub(super) async fn advance(coordinator: &Arc<Coordinator>, now_ms: u64) -> Vec<Command> {
    let level = coordinator.level();
    let planned = coordinator.state(|state| steps(state, level, now_ms));
    let (mut commands, mut has_changed) = (Vec::new(), false);
    let last_job = coordinator.state(State::last_job);
    for (command, operation) in planned {
        let Some(operation) = operation else {
            commands.push(command);
            continue;
        };
        let entry = operation.beside(coordinator.entry(command));
        has_changed |= propose(coordinator, "a planned stage", &entry).await == Proposed::Applied;
    }
    if !has_changed {
        return commands;
    }
    let leader = Arc::clone(coordinator);
    if let Err(error) = spawn_blocking(move || inherit_journals(&leader, last_job)).await {
        tracing::warn!(%error, "a resumed stage lacks the metrics of its earlier steps");
    }
    // A command may reuse a sweep that now runs again. The next round follows at once.
    Vec::new()
}

/// Gives the jobs of stages and trials after `last_job` the metrics of the jobs that they resume.
fn inherit_journals(coordinator: &Coordinator, last_job: JobId) {
    let resumed: Vec<_> = coordinator.state(|state| {
        let new = state.jobs().rev().take_while(|job| job.id > last_job);
        new.filter_map(|job| Some((job.id, job.resumed_from?, job.checkpoint.as_ref()?.step)))
            .collect()
    });
    for (id, from, step) in resumed {
        coordinator.inherit_journal(id, from, step);
    }
}
