//! Stages of pipelines that need more than a command: tests of trials, and work that continues earlier work.

use std::sync::Arc;

use fleetune_scheduler::pipeline::{is_plain, steps};
use fleetune_scheduler::state::Command;
use fleetune_scheduler::state::pipeline_control::resumed_by_leader;
use fleetune_shared::JobId;

use super::planned::{Proposed, propose};
use crate::coordinator::Coordinator;
use crate::tasks::spawn_blocking;

/// Decides about the running pipelines. Returns the commands of the plain steps, and proposes the others.
pub(super) async fn advance(coordinator: &Coordinator, now_ms: u64) -> Vec<Command> {
    let planned = coordinator.state(|state| steps(state, now_ms));
    let (mut commands, mut has_changed) = (Vec::new(), false);
    for step in planned {
        if is_plain(&step) {
            commands.extend(step);
            continue;
        }
        let entry = coordinator.entry(step);
        has_changed |= propose(coordinator, "a planned stage", &entry).await == Proposed::Applied;
    }
    // A command may reuse a sweep that now runs again. The next round follows at once.
    if has_changed { Vec::new() } else { commands }
}

/// Gives the jobs of stages and trials after `last_job` the metrics of the jobs that they resume.
pub(super) async fn inherit_journals(coordinator: &Arc<Coordinator>, last_job: JobId) {
    let resumed = coordinator.state(|state| resumed_by_leader(state, last_job));
    if resumed.is_empty() {
        return;
    }
    let leader = Arc::clone(coordinator);
    let inherit = move || {
        resumed.into_iter().for_each(|(id, from, step)| leader.inherit_journal(id, from, step));
    };
    if let Err(error) = spawn_blocking(inherit).await {
        tracing::warn!(%error, "a resumed job lacks the metrics of its earlier steps");
    }
}
