//! Preemption of less urgent jobs for a waiting one. Preempted jobs write a checkpoint and resume
//! later or on another GPU, so only the time of a start is lost.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use fleetune_shared::{AgentName, JobId};

use super::Policy;
use super::capacity::{GpuCapacity, PlacementState};
use crate::state::{Job, Reservation, ResourceRequest, Room, State, effective_priority};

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
        let avoidance = fleet.avoidance(request);
        let candidates = fleet
            .capacities()
            .iter()
            .enumerate()
            .filter(|(_, capacity)| !capacity.is_held)
            .filter(|(_, capacity)| !self.preempted_agents.contains(&capacity.agent.name))
            .filter_map(|(number, capacity)| {
                let preemptible = self.preemptible(capacity, job)?;
                let room = fleet.room_now(number).avoiding(avoidance);
                Some((capacity, self.victims(preemptible, request, room)?))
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

    /// Returns the jobs of a GPU that may be preempted for `job`: the least urgent first, then those that
    /// started last. `None` if there are none, or if a job is leaving the GPU already.
    fn preemptible<'r>(
        &self,
        capacity: &'r GpuCapacity<'a>,
        job: &Job,
    ) -> Option<Vec<&'r Reservation>> {
        let reservations = &capacity.allocations.reservations;
        if reservations.iter().any(|it| it.preempted_by.is_some()) {
            return None;
        }
        let urgency = effective_priority(job.priority(), job.submitted_ms, self.now_ms);
        let may_preempt = |p: &&Reservation| {
            p.running
                && p.priority < job.priority()
                && effective_priority(p.priority, p.submitted_ms, self.now_ms) < urgency
                && p.since_ms + Policy::RUN_MS_MIN <= self.now_ms
        };
        let mut found = Vec::from_iter(reservations.iter().filter(may_preempt));
        found.sort_by_key(|p| (p.priority, Reverse(p.since_ms), p.job));
        (!found.is_empty()).then_some(found)
    }

    /// Returns the first of the `preemptible` jobs, as few as let a request fit a room; `None` if all are not
    /// enough.
    fn victims<'r>(
        &self,
        mut preemptible: Vec<&'r Reservation>,
        request: &ResourceRequest,
        room: Room<'_>,
    ) -> Option<Vec<&'r Reservation>> {
        let enough = (1..=preemptible.len()).find(|count| {
            let leaves = |job| preemptible[..*count].iter().any(|victim| victim.job == job);
            self.state.fit(request, &room.without(&leaves)).is_ok()
        })?;
        preemptible.truncate(enough);
        Some(preemptible)
    }
}
