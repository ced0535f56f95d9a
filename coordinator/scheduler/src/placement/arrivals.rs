//! Targets of moves: they stay reserved while their jobs write a checkpoint, and then get them.
//! A job whose target can no longer take it waits in the queue like any other.

use std::collections::BTreeMap;

use fleetune_shared::{AgentName, JobId};

use super::capacity::reservation_alone;
use crate::Liveness;
use crate::state::moves::Move;
use crate::state::{Agent, Avoidance, Command, GpuPlan, Hosts, Job, ResourceRequest, Room, State};

/// Time after the end of its attempt for which a job keeps its target.
const ARRIVAL_MS_MAX: u64 = 60_000;

/// Returns the agents that are reserved, each with the job that moves there.
pub(crate) fn reserved(state: &State, now_ms: u64) -> BTreeMap<&AgentName, &Job> {
    let can_arrive = |(job, pending): &(&Job, &Move)| {
        let left_ms = job.attempts.last().map_or(0, |it| it.ended_ms);
        if job.is_waiting() && now_ms.abs_diff(left_ms) > ARRIVAL_MS_MAX {
            return false;
        }
        let may_start = job.retry_ms <= now_ms && !state.is_at_gpu_limit(&job.spec);
        (job.is_running() || may_start)
            && state
                .agent(&pending.to)
                .is_some_and(|it| plan_alone(state, job, it, now_ms).is_some())
    };
    state.pending_moves().filter(can_arrive).map(|(job, pending)| (&pending.to, job)).collect()
}

/// Returns the plan of a job on the idle GPU of a connected agent; `None` if the GPU is not idle and open, or
/// the job does not fit. The job has another place, so it avoids every agent on which it has failed.
pub(super) fn plan_alone(state: &State, job: &Job, agent: &Agent, now_ms: u64) -> Option<GpuPlan> {
    plan_on_idle(state, job, agent, &|id| id == job.id, now_ms)
}

/// Does [`plan_alone`], and counts as free what the jobs hold that `leaves` accepts.
fn plan_on_idle(
    state: &State,
    job: &Job,
    agent: &Agent,
    leaves: &dyn Fn(JobId) -> bool,
    now_ms: u64,
) -> Option<GpuPlan> {
    if agent.allocations.jobs() > 0 || !state.is_open(agent, now_ms) {
        return None;
    }
    let request = ResourceRequest::for_job(job);
    let hosts = Hosts::for_requests(state, [&request]);
    let room = Room::now(agent, &hosts).without(leaves).avoiding(Avoidance::At(now_ms));
    state.fit(&request, &room).ok()
}

/// Returns the command that starts a job with the plan of [`plan_alone`].
pub(super) fn assignment(state: &State, job: &Job, agent: &Agent, now_ms: u64) -> Option<Command> {
    Some(assign(state, job, agent, &plan_alone(state, job, agent, now_ms)?, now_ms))
}

/// Returns the same for a worker of a job that keeps its own GPU and its host memory.
pub(super) fn assignment_beside(
    state: &State,
    job: &Job,
    agent: &Agent,
    now_ms: u64,
) -> Option<Command> {
    Some(assign(state, job, agent, &plan_on_idle(state, job, agent, &|_| false, now_ms)?, now_ms))
}

fn assign(state: &State, job: &Job, agent: &Agent, plan: &GpuPlan, now_ms: u64) -> Command {
    let vram_bytes = reservation_alone(state, job, agent, plan);
    Command::Assign { job: job.id, agent: agent.name.clone(), vram_bytes, now_ms }
}

/// Returns the assignment of one job that has left its GPU. A second one could exceed a limit of
/// its user or its machine, so it waits for the next plan.
pub(super) fn assignments(state: &State, liveness: &Liveness, now_ms: u64) -> Vec<Command> {
    let arrived = reserved(state, now_ms)
        .into_iter()
        .filter(|(name, job)| job.is_waiting() && liveness.is_connected(name));
    let assign = |(name, job)| assignment(state, job, state.agent(name)?, now_ms);
    arrived.filter_map(assign).take(1).collect()
}
