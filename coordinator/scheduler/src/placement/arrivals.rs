//! Targets of moves: they stay reserved while their jobs write a checkpoint, and then get them.
//! A job whose target can no longer take it waits in the queue like any other.

use std::collections::BTreeMap;

use fleetune_shared::{AgentName, ByteSize};

use super::capacity::{corrected, growth};
use super::hosts::Hosts;
use super::is_open;
use crate::Liveness;
use crate::state::moves::Move;
use crate::state::{Agent, Command, Job, ResourceRequest, State};

/// Time after the end of its attempt for which a job keeps its target.
const ARRIVAL_MS_MAX: u64 = 60_000;

/// Returns the agents that are reserved, each with the job that moves there.
pub(crate) fn reserved(state: &State, now_ms: u64) -> BTreeMap<&AgentName, &Job> {
    let can_arrive = |(job, pending): &(&Job, &Move)| {
        let left_ms = job.attempts.last().map_or(0, |it| it.ended_ms);
        if job.is_waiting() && now_ms.abs_diff(left_ms) > ARRIVAL_MS_MAX {
            return false;
        }
        let request = ResourceRequest::for_job(job);
        let hosts = Hosts::for_requests(state, [&request]);
        let may_start = job.retry_ms <= now_ms && !state.is_at_gpu_limit(&job.spec);
        (job.is_running() || may_start)
            && state.agent(&pending.to).is_some_and(|agent| {
                agent.allocations.jobs() == 0
                    && is_open(state, agent, now_ms)
                    && takes(state, agent, &request, 0, now_ms)
                    && hosts.in_the_way(agent, &request, |it| it == job.id).is_none()
            })
    };
    state.pending_moves().filter(can_arrive).map(|(job, pending)| (&pending.to, job)).collect()
}

/// Returns whether a GPU suits a request, and has its memory once `freed` bytes are given back.
pub(super) fn takes(
    state: &State,
    agent: &Agent,
    request: &ResourceRequest,
    freed: u64,
    now_ms: u64,
) -> bool {
    let available = agent.offer.usable().0.saturating_sub(agent.allocations.vram_bytes - freed);
    state.need_on(request, agent).is_some_and(|need| need.0 <= available)
        && request.suits(agent)
        && request.avoids_until(&agent.name, now_ms).is_none()
        && request.anti_affinity().is_none_or(|label| !agent.allocations.has_label(label))
}

/// Returns the assignment of one job that has left its GPU. A second one could exceed a limit of
/// its user or its machine, so it waits for the next plan.
pub(super) fn assignments(state: &State, liveness: &Liveness, now_ms: u64) -> Vec<Command> {
    let assign = |(name, job): (&AgentName, &Job)| {
        let agent =
            state.agent(name).filter(|_| job.is_waiting() && liveness.is_connected(name))?;
        let request = ResourceRequest::for_job(job);
        let need = state.need_on(&request, agent)?.0;
        let useful = job.vram_bytes_useful(agent.family.device);
        let useful = corrected(state, &request, agent.family, useful);
        let extra = growth(agent, useful.saturating_sub(need), agent.offer.usable().0 - need);
        let vram_bytes = ByteSize(need + extra);
        Some(Command::Assign { job: job.id, agent: name.clone(), vram_bytes, now_ms })
    };
    reserved(state, now_ms).into_iter().filter_map(assign).take(1).collect()
}
