//! Preemption of less urgent jobs for a waiting one. Preempted jobs write a checkpoint and resume
//! later or on another GPU, so only the time of a start is lost.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use fleetune_shared::{AgentName, JobId};

use super::Policy;
use super::capacity::{GpuCapacity, PlacementState};
use super::hosts::Hosts;
use crate::state::{Job, Reservation, ResourceRequest, State, effective_priority};

pub(super) struct Preemptions<'a> {
    state: &'a State,
    now_ms: u64,
    /// Whether any waiting job is more urgent than a running one.
    possible: bool,
    /// Remaining searches of this plan.
    searches: usize,
    /// Agents whose jobs were preempted by this plan.
    preempted_agents: BTreeSet<&'a AgentName>,
}

/// Maximum number of searches per plan. Each one scans all GPUs; the next plan continues.
const SEARCHES_MAX: usize = 1;

impl<'a> Preemptions<'a> {
    pub(super) fn new(state: &'a State, now_ms: u64) -> Self {
        let most_urgent = state.classes().map(|class| class.priority).max();
        let possible = most_urgent
            .zip(state.least_urgent_reserved())
            .is_some_and(|(waiting, reserved)| waiting > reserved);
        Self { state, now_ms, possible, searches: SEARCHES_MAX, preempted_agents: BTreeSet::new() }
    }

    /// Disables preemption.
    pub(super) fn disable(state: &'a State, now_ms: u64) -> Self {
        Self { state, now_ms, possible: false, searches: 0, preempted_agents: BTreeSet::new() }
    }

    /// Returns whether no further job will be preempted.
    pub(super) fn is_disabled(&self) -> bool {
        !self.possible || self.searches == 0
    }

    /// Selects jobs of one GPU to preempt for a waiting job, with the lowest cost. Returns none if
    /// that would not help.
    pub(super) fn preempt_for(
        &mut self,
        fleet: &PlacementState<'a>,
        request: &ResourceRequest,
        job: &Job,
    ) -> Vec<JobId> {
        let more_urgent = self.state.least_urgent_reserved() < Some(job.priority());
        if self.is_disabled() || !more_urgent || self.state.has_pending_preemption(job.id) {
            return Vec::new();
        }
        self.searches -= 1;
        let avoided = fleet.avoided(request);
        let candidates = fleet
            .capacities()
            .iter()
            .enumerate()
            .filter(|(number, _)| !avoided.contains(number))
            .map(|(_, capacity)| capacity)
            .filter(|capacity| !capacity.is_held)
            .filter(|capacity| !self.preempted_agents.contains(&capacity.agent.name))
            .filter_map(|capacity| {
                Some((capacity, self.victims(&fleet.hosts, capacity, request, job)?))
            });
        let cost = |(capacity, victims): &(&GpuCapacity<'a>, Vec<&Reservation>)| {
            let priority_max = victims.iter().map(|v| v.priority).max();
            let bytes: u64 = victims.iter().map(|v| v.vram_bytes).sum();
            (priority_max, victims.len(), bytes, &capacity.agent.name)
        };
        let Some((capacity, victims)) = candidates.min_by(|a, b| cost(a).cmp(&cost(b))) else {
            return Vec::new();
        };
        self.preempted_agents.insert(&capacity.agent.name);
        victims.into_iter().map(|victim| victim.job).collect()
    }

    /// Returns the jobs of a GPU to preempt; `None` if that would not free enough memory.
    fn victims<'r>(
        &self,
        hosts: &Hosts<'a>,
        capacity: &'r GpuCapacity<'a>,
        request: &ResourceRequest,
        job: &Job,
    ) -> Option<Vec<&'r Reservation>> {
        let offer = &capacity.agent.offer;
        let need = self.state.need_on(request, capacity.agent)?.0;
        if need > offer.usable().0 {
            return None;
        }
        let load = &*capacity.allocations;
        let urgency = effective_priority(job.priority(), job.submitted_ms, self.now_ms);
        let may_preempt = |p: &&Reservation| {
            p.running
                && p.preempted_by.is_none()
                && p.priority < job.priority()
                && effective_priority(p.priority, p.submitted_ms, self.now_ms) < urgency
                && p.since_ms + Policy::RUN_MS_MIN <= self.now_ms
        };
        let mut victims: Vec<_> = load.reservations.iter().filter(may_preempt).collect();
        let busy = load.reservations.iter().any(|p| p.preempted_by.is_some());
        if victims.is_empty() || busy || !request.suits(capacity.agent) {
            return None;
        }
        // The least urgent first, then those that started last.
        victims.sort_by_key(|p| (p.priority, Reverse(p.since_ms), p.job));
        let (mut open, mut slots) = (capacity.vram_bytes_now, capacity.slots_now);
        let enough = victims.iter().enumerate().position(|(last, victim)| {
            open += victim.vram_bytes;
            slots += 1;
            let leaves = |job| victims[..=last].iter().any(|victim| victim.job == job);
            open >= need && slots > 0 && hosts.in_the_way(capacity.agent, request, leaves).is_none()
        })?;
        victims.truncate(enough + 1);
        let stays = |p: &&Reservation| !victims.iter().any(|victim| victim.job == p.job);
        let label = request.anti_affinity();
        let clash = |p: &Reservation| label.is_some() && p.anti_affinity.as_deref() == label;
        (!load.reservations.iter().filter(stays).any(clash)).then_some(victims)
    }
}
