//! A cluster with one bad node, and a plain autoscaler that follows the scheduler's demand.

use std::collections::BTreeMap;

use fleetune_scheduler::demand::demand;
use fleetune_shared::demand::GpuKind;
use fleetune_shared::{AgentName, ByteSize};

use super::agenda::{Agenda, MINUTE, STEP_MS};
use super::card::Card;
use crate::invariants::events::{DAY, HOUR};
use crate::scenario::{Fleet, GIB, is_queued, name};

pub(super) const BAD_NODE: usize = 0;
const NODES: usize = 3;
const NODE_GIB: u64 = 48;
const ALLOCATIONS_MAX: usize = 2;
/// Allocations take these names in turn, whatever their nodes.
const NAMES: u64 = 5;
/// Time without a job after which an agent leaves.
const IDLE_MS: u64 = 10 * MINUTE;

pub(super) struct Allocation {
    pub(super) number: u64,
    pub(super) node: usize,
    /// Time at which the cluster kills it.
    pub(super) limit_ms: u64,
    /// Time at which it leaves; `None` while it has a job.
    leaves_ms: Option<u64>,
}

impl Allocation {
    pub(super) fn end_ms(&self) -> u64 {
        self.leaves_ms.unwrap_or(u64::MAX).min(self.limit_ms)
    }

    pub(super) fn watch(&mut self, is_idle: bool, now_ms: u64) {
        self.leaves_ms = is_idle.then_some(self.leaves_ms.unwrap_or(now_ms + IDLE_MS));
    }
}

pub(super) struct Cluster {
    pub(super) allocations: BTreeMap<AgentName, Allocation>,
    /// Earliest time of the next allocation.
    pub(super) opens_ms: u64,
    step_ms: [u64; NODES],
    last_number: u64,
}

impl Cluster {
    pub(super) fn new(agenda: &mut Agenda) -> Self {
        let step_ms = [(); NODES].map(|()| agenda.draw(STEP_MS));
        Self { allocations: BTreeMap::new(), opens_ms: 0, step_ms, last_number: 0 }
    }

    /// Ends all allocations, and grants none for `ms`.
    pub(super) fn fail(&mut self, now_ms: u64, ms: u64) {
        self.opens_ms = self.opens_ms.max(now_ms + ms);
        self.allocations.values_mut().for_each(|it| it.limit_ms = now_ms);
    }

    /// Draws a free node, if work waits for one and the cluster grants it.
    pub(super) fn wanted_node(&self, fleet: &Fleet, agenda: &mut Agenda) -> Option<usize> {
        let kind = GpuKind { vram_bytes: Some(ByteSize(NODE_GIB * GIB)), ..GpuKind::default() };
        let is_wanted = fleet.now_ms >= self.opens_ms
            && self.allocations.len() < ALLOCATIONS_MAX
            && fleet.state.jobs().any(is_queued)
            && demand(&fleet.state, &fleet.liveness, &kind, fleet.now_ms).gpus > 0;
        let free = (0..NODES).filter(|node| self.allocations.values().all(|it| it.node != *node));
        is_wanted.then(|| agenda.pick(&free.collect::<Vec<usize>>()))
    }

    pub(super) fn allocate(
        &mut self,
        node: usize,
        now_ms: u64,
        agenda: &mut Agenda,
    ) -> (AgentName, Card) {
        let agent = loop {
            self.last_number += 1;
            let agent = name(&format!("slurm-{}", self.last_number % NAMES));
            if !self.allocations.contains_key(&agent) {
                break agent;
            }
        };
        self.opens_ms = now_ms + agenda.draw(15 * MINUTE..2 * HOUR);
        let (number, limit_ms) = (self.last_number, now_ms + agenda.draw(4 * HOUR..DAY));
        self.allocations
            .insert(agent.clone(), Allocation { number, node, limit_ms, leaves_ms: None });
        let (step_ms, is_bad) = (self.step_ms[node], node == BAD_NODE);
        (agent, Card { gib: NODE_GIB as f64, step_ms, is_bad, ..Card::default() })
    }
}
