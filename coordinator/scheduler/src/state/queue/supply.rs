//! GPUs that can come. Admission, warnings, explanations and judges all ask [`GpuSupply`].
//!
//! ```text
//!   listed agents, also absent ones ──┐
//!   recent GPUs of temporary agents ──┼─▶ gpus:     can this job ever run?
//!   announcements of autoscalers ─────┴─▶ machines: how many jobs run at a time?
//! ```

use crate::state::agents::autoscalers::Autoscaler;
use crate::state::{Agent, ResourceRequest, State};

/// GPUs that work may wait for, each as an agent.
#[derive(Clone, Copy)]
pub(crate) struct GpuSupply<'a>(&'a State);

impl State {
    pub(crate) fn supply(&self) -> GpuSupply<'_> {
        GpuSupply(self)
    }
}

impl<'a> GpuSupply<'a> {
    /// Returns every GPU whose size is known. One GPU may occur several times.
    pub(crate) fn gpus(self) -> impl Iterator<Item = &'a Agent> {
        let announced = self.autoscalers().filter(|it| it.is_sized).map(|it| &it.agent);
        self.0.agents().chain(self.recent()).chain(announced)
    }

    /// Returns the GPUs that temporary agents had lately, latest first. The next allocation may
    /// bring such a GPU again.
    pub(crate) fn recent(self) -> impl Iterator<Item = &'a Agent> {
        self.0.temporary_agents.gpus.iter().rev().map(|gpu| &gpu.agent)
    }

    /// Returns the autoscalers whose announcements have not lapsed.
    pub(crate) fn autoscalers(self) -> impl Iterator<Item = &'a Autoscaler> {
        let state = self.0;
        state.autoscalers.0.iter().filter(move |it| state.age_ms(it.seen_ms) <= it.kept_ms)
    }

    /// Returns the agents that are present or may return. An autoscaler's maximum stands for its
    /// ended allocations.
    pub(crate) fn machines(self) -> impl Iterator<Item = &'a Agent> {
        let agents = self.0.agents();
        agents.filter(move |agent| agent.present || !self.is_autoscaled(agent))
    }

    fn is_autoscaled(self, agent: &Agent) -> bool {
        self.autoscalers().any(|it| it.has_started(agent))
    }

    /// Returns the number of allocations that an autoscaler may add to its present ones.
    fn allocations_left(self, autoscaler: &Autoscaler) -> u32 {
        let present = self.0.agents().filter(|it| it.present && autoscaler.has_started(it));
        autoscaler.allocations_max.saturating_sub(present.count() as u32)
    }

    /// Returns the number of jobs that run at a time once every GPU has come.
    pub(crate) fn places(self) -> u64 {
        let of_agent = |agent: &Agent| u64::from(agent.jobs_max());
        let further = |it: &Autoscaler| u64::from(self.allocations_left(it)) * of_agent(&it.agent);
        let places = self.machines().map(of_agent).chain(self.autoscalers().map(further));
        places.fold(0, u64::saturating_add)
    }

    /// Returns whether an agent could run a request on its empty GPU.
    fn can_run(self, request: &ResourceRequest, agent: &Agent) -> bool {
        self.0.can_hold(request, agent) && request.suits(agent)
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
