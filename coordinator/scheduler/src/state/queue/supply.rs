//! GPUs that can come. Admission, warnings, explanations and judges all ask [`GpuSupply`].
//!
//! ```text
//!   listed agents, also absent ones ──┐
//!   recent GPUs of temporary agents ──┼─▶ gpus:     can this job ever run?
//!   announcements of autoscalers ─────┴─▶ machines: how many jobs run at a time?
//! ```

use std::collections::{BTreeMap, BTreeSet};

use fleetune_shared::ByteSize;
use fleetune_shared::demand::GpuKind;

use crate::state::agents::autoscalers::Autoscaler;
use crate::state::{Agent, ResourceRequest, Room, State};

/// GPUs that work may wait for, each as an agent.
#[derive(Clone, Copy)]
pub(crate) struct GpuSupply<'a>(&'a State);

impl State {
    pub(crate) fn supply(&self) -> GpuSupply<'_> {
        GpuSupply(self)
    }
}

/// Returns the name and user of each autoscaler that is failing, as a phrase for a message.
#[must_use]
pub fn failing_autoscalers(state: &State) -> Vec<String> {
    state.supply().autoscalers().filter(|it| it.is_failing).map(Autoscaler::title).collect()
}

impl<'a> GpuSupply<'a> {
    /// Returns every GPU whose size is known. One GPU may occur several times.
    pub(crate) fn gpus(self) -> impl Iterator<Item = &'a Agent> {
        let announced = self.autoscalers().filter(|it| it.is_sized).map(|it| &it.agent);
        self.joined().chain(announced)
    }

    /// Returns the GPUs that agents have really brought.
    pub(crate) fn joined(self) -> impl Iterator<Item = &'a Agent> {
        self.0.agents().chain(self.recent())
    }

    /// Returns the memory that GPUs of a kind really have; `None` unless one has joined lately.
    pub(crate) fn real_size(self, kind: &GpuKind) -> Option<ByteSize> {
        let sizes = kind.reported_sizes()?;
        self.recent()
            .map(|agent| &agent.offer)
            .filter(|offer| offer.gpu.device == kind.device && kind.labels.is_subset(&offer.labels))
            .map(|offer| offer.gpu.vram_bytes_total)
            .filter(|size| sizes.contains(size))
            .max()
    }

    /// Returns the GPUs that temporary agents had lately, latest first. The next allocation may
    /// bring such a GPU again.
    pub(crate) fn recent(self) -> impl Iterator<Item = &'a Agent> {
        self.0.temporary_agents.gpus.iter().rev().map(|gpu| &gpu.agent)
    }

    /// Returns the autoscalers that can bring GPUs. That of a revoked user sees no demand any more.
    pub(crate) fn autoscalers(self) -> impl Iterator<Item = &'a Autoscaler> {
        self.announcements().filter(move |it| !self.0.access.is_revoked(&it.user))
    }

    /// Returns the announcements that have not lapsed. `apply` keeps these, so the rule must not
    /// change between versions.
    pub(in crate::state) fn announcements(self) -> impl Iterator<Item = &'a Autoscaler> {
        let state = self.0;
        state.autoscalers.0.iter().filter(move |it| state.age_ms(it.seen_ms) <= it.kept_ms)
    }

    fn working_autoscalers(self) -> impl Iterator<Item = &'a Autoscaler> {
        self.autoscalers().filter(|it| !it.is_failing)
    }

    /// Returns the agents that are present or may return. A working autoscaler's maximum stands for
    /// its ended allocations.
    pub(crate) fn machines(self) -> impl Iterator<Item = &'a Agent> {
        let agents = self.0.agents();
        agents.filter(move |agent| agent.present || !self.is_autoscaled(agent))
    }

    fn is_autoscaled(self, agent: &Agent) -> bool {
        self.working_autoscalers().any(|it| it.allocation_of(agent).is_some())
    }

    /// Returns the number of allocations that an autoscaler and the working ones of its name may
    /// add together. The label of an allocation does not tell their users apart.
    fn allocations_left(self, autoscaler: &Autoscaler) -> u32 {
        let present = self.0.agents().filter(|it| it.present);
        let made: BTreeSet<&str> = present.filter_map(|it| autoscaler.allocation_of(it)).collect();
        self.working_autoscalers()
            .filter(|it| it.agent.name == autoscaler.agent.name && it.user != autoscaler.user)
            .fold(autoscaler.allocations_max, |sum, it| sum.saturating_add(it.allocations_max))
            .saturating_sub(made.len() as u32)
    }

    /// Returns the number of jobs that run at a time on the `counted` machines and on the
    /// allocations that autoscalers may add.
    pub(crate) fn places(self, counted: impl Fn(&Agent) -> bool) -> u64 {
        let of_agent = |agent: &Agent| u64::from(agent.jobs_max());
        let further = |it: &Autoscaler| u64::from(self.allocations_left(it)) * of_agent(&it.agent);
        let by_name: BTreeMap<_, _> =
            self.working_autoscalers().map(|it| (&it.agent.name, further(it))).collect();
        let machines = self.machines().filter(|agent| counted(agent));
        machines.map(of_agent).chain(by_name.into_values()).fold(0, u64::saturating_add)
    }

    /// Returns whether an agent could run a request on its empty GPU.
    pub(crate) fn can_run(self, request: &ResourceRequest, agent: &Agent) -> bool {
        self.0.fit(request, &Room::empty(agent)).is_ok()
    }

    /// Returns whether some GPU could run a request if it were empty.
    pub(crate) fn has_gpu_for(self, request: &ResourceRequest) -> bool {
        self.gpus().any(|agent| self.can_run(request, agent))
    }

    /// Returns a temporary agent as it was when it had a GPU that could run the request.
    pub(crate) fn recent_for(self, request: &ResourceRequest) -> Option<&'a Agent> {
        self.recent().find(|agent| self.can_run(request, agent))
    }

    /// Returns an autoscaler that may add an allocation for a request, if possible one that works.
    pub(crate) fn autoscaler_for(self, request: &ResourceRequest) -> Option<&'a Autoscaler> {
        self.autoscalers()
            .filter(|it| self.can_run(request, &it.agent) && self.allocations_left(it) > 0)
            .min_by_key(|it| it.is_failing)
    }
}
