//! Conversion of effects to messages for agents.

use fleetune_proto::convert::json::to_json;
use fleetune_proto::v1;
use fleetune_scheduler::state::{Effect, Job, Phase, State, StopReason};
use fleetune_scheduler::{Liveness, sources};
use fleetune_shared::inputs::JobInputs;
use fleetune_shared::recipe::secrets::without_notify;
use fleetune_shared::{AgentName, Attempt, JobId, Work};
use v1::coordinator_message::Message;

use crate::coordinator::Coordinator;
use crate::history;

/// Executes an effect. An agent that is not connected gets the same instruction when it joins
/// again, because it follows from the state.
pub(super) fn execute(coordinator: &Coordinator, effect: Effect) {
    match effect {
        Effect::Start { agent, job, attempt } => {
            let liveness = coordinator.sessions.liveness();
            let start = coordinator.state(|state| start(state, &liveness, &agent, job, attempt));
            if let Some(start) = start {
                tracing::info!(%agent, %job, %attempt, "start");
                coordinator.sessions.send(&agent, Message::Start(start));
            }
        }
        Effect::Stop { agent, job, attempt, reason } => {
            let for_owner = reason == StopReason::Owner;
            let reason = match reason {
                StopReason::Cancelled => v1::StopReason::Cancelled,
                StopReason::Yield | StopReason::Owner => v1::StopReason::Yield,
                StopReason::Fenced => v1::StopReason::Fenced,
            };
            tracing::info!(%agent, %job, %attempt, ?reason, for_owner, "stop");
            let stop =
                v1::Stop { job: job.0, attempt: attempt.0, reason: reason.into(), for_owner };
            coordinator.sessions.send(&agent, Message::Stop(stop));
        }
        Effect::JobChanged(job) => coordinator.watchers.notify(job),
        // The leader plans, and every member sweeps, at its own times.
        Effect::Replan | Effect::BlobsReleased(_) | Effect::Removed(_) => {}
    }
}

/// Sends the assignments from before `before_ms` again whose trainers have not started. An agent
/// ignores one that it has taken up, and one that arrives while it ends an attempt of that number.
pub(super) fn repeat_starts(coordinator: &Coordinator, before_ms: u64) {
    let liveness = coordinator.sessions.liveness();
    let is_late =
        |job: &&Job| matches!(&job.phase, Phase::Assigned(it) if it.since_ms <= before_ms);
    coordinator.state(|state| {
        for agent in state.agents().filter(|agent| !agent.paused) {
            for job in state.jobs_on(&agent.name).filter(is_late) {
                if let Some(start) = start(state, &liveness, &agent.name, job.id, job.attempt) {
                    coordinator.sessions.send(&agent.name, Message::Start(start));
                }
            }
        }
    });
}

/// Builds the message that starts an attempt. Returns `None` if the attempt is obsolete, or if the
/// agent has returned with another protocol number.
fn start(
    state: &State,
    liveness: &Liveness,
    agent: &AgentName,
    id: JobId,
    attempt: Attempt,
) -> Option<v1::Start> {
    let job = state.job(id).filter(|job| job.attempt == attempt)?;
    let lease = job.lease().filter(|lease| lease.agent == *agent)?;
    if state.agent(agent)?.has_other_protocol() {
        return None;
    }
    let mut spec = state.spec_for_agent(job);
    spec.inputs = JobInputs(&spec.inputs).without_commits();
    if let Work::Train { recipe } = spec.work {
        spec.work = Work::Train { recipe: Box::new(without_notify(*recipe)) };
    }
    Some(v1::Start {
        job: id.0,
        attempt: attempt.0,
        spec: Some(to_json(&spec)),
        checkpoint: job.checkpoint.clone().filter(|_| state.whole_job(id) == id).map(Into::into),
        vram_bytes_limit: lease.vram_bytes.0,
        vram_bytes_budget: Some(lease.vram_bytes_budget().0),
        pause_at: job.pause_at(),
        is_training_worker: state.whole_job(id) != id
            && spec.recipe().is_some_and(|it| it.trains_with_workers()),
        point: Some(history::to_wire(state.point())),
        sources: sources(state, liveness, job, agent).iter().map(to_json).collect(),
    })
}
