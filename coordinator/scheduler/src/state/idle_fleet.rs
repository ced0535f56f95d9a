//! The answers of placement for a client, which knows a fleet only by the views of its agents.

use std::collections::{BTreeMap, BTreeSet};

use fleetune_estimate::int8::Int8Use;
use fleetune_shared::host_link::HostLink;
use fleetune_shared::protocol::PROTOCOL;
use fleetune_shared::view::AgentView;
use fleetune_shared::{
    AgentName, Availability, ByteSize, Device, Gpu, JobSpec, Limits, LimitsChange, ModelSpec,
    Offer, Recipe, Requirements, Work,
};

use crate::calibration::{EstimateCalibration, SpeedSummary};
use crate::state::{Agent, Command, GpuPlan, Obstacle, ResourceRequest, Room, State};

/// Agents without jobs and other programs: those of a fleet, this machine, or a card that a user names.
#[derive(Clone, Debug)]
pub struct IdleFleet {
    state: State,
    /// Whether a card stands for any agent with such a GPU, so that labels and permissions do not count.
    is_any_agent: bool,
    /// Agents that are not connected. They give no answer, but a job may wait for them rather than offload.
    away: BTreeSet<AgentName>,
    speeds: Option<SpeedSummary>,
}

/// Answer of placement on a job and one GPU of an [`IdleFleet`].
#[derive(Clone, Debug, PartialEq)]
pub struct GpuAnswer {
    /// The GPU.
    pub gpu: Gpu,
    /// The job's plan there, or what keeps the job from it.
    pub plan: Result<GpuPlan, Obstacle>,
    /// Least memory of the job on the GPU, with the fleet's correction.
    pub vram_bytes_needed: Option<ByteSize>,
    /// Memory that the plan leaves to the other programs of its machine; `None` without a plan that takes any, or
    /// if the agent offers only a part of its machine.
    pub host_bytes_left: Option<ByteSize>,
    /// Whether those programs now use more than that.
    pub waits_for_programs: bool,
    /// Text of the obstacle, which continues the GPU's name; `None` if the GPU is only too small.
    pub reason: Option<String>,
    /// What `int8_matmul` does if the job has the GPU alone; `None` without a plan.
    pub int8: Option<Int8Use>,
    /// Whether the plan keeps activations in host memory although the recipe does not say so.
    offloads: bool,
}

impl GpuAnswer {
    /// Returns the answer without the memory that is left on its machine, in which equal agents differ.
    #[must_use]
    pub fn without_memory_left(self) -> Self {
        Self { host_bytes_left: None, waits_for_programs: false, ..self }
    }

    /// Returns the GPU with what `int8_matmul` does there; `None` without a plan.
    #[must_use]
    pub fn int8_use(&self) -> Option<(&Gpu, Int8Use)> {
        Some((&self.gpu, self.int8?))
    }

    /// Returns whether the plan offloads or streams, because the GPU cannot hold the job as its recipe stands.
    #[must_use]
    pub fn uses_host_memory(&self) -> bool {
        self.offloads || self.streamed_blocks() > 0
    }

    /// Returns the number of blocks that the plan streams from host memory.
    #[must_use]
    pub fn streamed_blocks(&self) -> usize {
        self.plan.ok().and_then(|plan| plan.level).map_or(0, |level| level.blocks)
    }
}

impl IdleFleet {
    /// Returns the agents of a fleet, each with one job at a time.
    #[must_use]
    pub fn of_agents(agents: &[AgentView]) -> Self {
        let mut fleet = Self::without_agents(false);
        for agent in agents {
            fleet.join(agent.name.clone(), &agent.offer);
            fleet.away.extend((!agent.connected).then(|| agent.name.clone()));
        }
        fleet
    }

    /// Returns the fleet with the corrections of estimates that its coordinator applies.
    #[must_use]
    pub fn corrected_by(mut self, corrections: EstimateCalibration) -> Self {
        self.state.corrections = corrections.into();
        self
    }

    /// Returns the fleet with the speeds that its coordinator has measured.
    #[must_use]
    pub fn with_speeds(self, speeds: Option<SpeedSummary>) -> Self {
        Self { speeds, ..self }
    }

    /// Returns the fleet for a user with this limit of GPUs.
    #[must_use]
    pub fn with_gpus_max(mut self, gpus_max: Option<u32>) -> Self {
        let set = Limits { gpus_max, ..Limits::default() };
        let change = LimitsChange { user: None, set, clear: BTreeSet::new() };
        self.state.change_limits(&change).expect("a change of limits is never refused");
        self
    }

    /// Returns how many of this number of GPUs the user may have at a time.
    #[must_use]
    pub fn within_limit(&self, gpus: usize) -> usize {
        self.state.limits_of("").gpus_max.map_or(gpus, |max| gpus.min(max as usize))
    }

    /// Returns the fleet with the buses and the lockable memory that its agents have measured.
    #[must_use]
    pub fn with_host_links(mut self, links: &BTreeMap<AgentName, HostLink>) -> Self {
        self.state.host_links.extend(links.iter().map(|(agent, link)| (agent.clone(), *link)));
        self
    }

    /// Returns one card on a machine with this memory, or with enough if that is `None`.
    #[must_use]
    pub fn of_card(gpu: Gpu, host_memory_bytes: Option<ByteSize>, link: HostLink) -> Self {
        let (mut fleet, name) =
            (Self::without_agents(true), "card".parse::<AgentName>().expect("a valid name"));
        fleet.join(name.clone(), &Offer { host_memory_bytes, ..Offer::of(gpu) });
        fleet.with_host_links(&[(name, link)].into())
    }

    /// Returns the fleet's GPUs and machines as cards, whatever the labels and permissions of their agents.
    #[must_use]
    pub fn as_cards(&self) -> Self {
        Self { is_any_agent: true, ..self.clone() }
    }

    /// Returns the GPUs, smallest first.
    #[must_use]
    pub fn gpus(&self) -> Vec<Gpu> {
        self.agents().into_iter().map(|agent| agent.offer.gpu.clone()).collect()
    }

    /// Returns the answer of each GPU on a prepared recipe, in the order of [`Self::gpus`]. The job's text
    /// `encoders` take that much host memory.
    #[must_use]
    pub fn answers(
        &self,
        model: &ModelSpec,
        recipe: &Recipe,
        encoders: ByteSize,
    ) -> Vec<GpuAnswer> {
        let (spec, request) = self.request(model, recipe, encoders);
        let is_offloaded = spec.recipe().is_some_and(|it| it.offloads(Device::Cuda))
            && !recipe.offloads(Device::Cuda);
        let answer = |agent: &Agent| {
            let plan = self.state.fit(&request, &Room::empty(agent));
            let host_bytes = plan.ok().map(|plan| plan.host_bytes.0).filter(|bytes| *bytes > 0);
            let is_whole = self.state.host_link(&agent.name).whole_machine;
            let host = agent.offer.host_memory_bytes.zip(host_bytes).filter(|_| is_whole);
            GpuAnswer {
                host_bytes_left: host.map(|(total, bytes)| ByteSize(total.0 - bytes)),
                waits_for_programs: self.state.waits_for_programs(&request, agent),
                gpu: agent.offer.gpu.clone(),
                vram_bytes_needed: self.state.need(&request, agent.family),
                reason: plan.err().and_then(|obstacle| obstacle.reason(&request, agent)),
                int8: plan.ok().map(|plan| self.state.int8_alone(&spec, &request, agent, &plan)),
                offloads: plan
                    .is_ok_and(|it| is_offloaded || it.level.is_some_and(|level| level.offloads)),
                plan,
            }
        };
        self.agents().into_iter().map(answer).collect()
    }

    /// Says on how many GPUs a prepared recipe would wait for other programs, as its submission would.
    #[must_use]
    pub fn programs_note(
        &self,
        model: &ModelSpec,
        recipe: &Recipe,
        encoders: ByteSize,
    ) -> Option<String> {
        self.state
            .programs_note(&self.request(model, recipe, encoders).1, self.agents().into_iter())
    }

    /// Returns the job of a recipe, whose offloading the fleet may switch on, and its request.
    pub(crate) fn request(
        &self,
        model: &ModelSpec,
        recipe: &Recipe,
        encoders: ByteSize,
    ) -> (JobSpec, ResourceRequest) {
        let mut asked = recipe.clone();
        if self.is_any_agent {
            asked.requirements = Requirements::default();
        }
        let work = Work::Train { recipe: Box::new(asked) };
        let estimates = fleetune_estimate::estimate_work(&work, model);
        let spec =
            JobSpec { estimates, ..JobSpec::new(String::new(), work, Vec::new(), model.clone()) };
        let spec = self.state.offloaded_if_needed(spec);
        let mut request = ResourceRequest::of(&spec);
        request.host.add(encoders);
        if self.is_any_agent {
            request.reward_targets.clear();
        }
        (spec, request)
    }

    pub(crate) fn state(&self) -> &State {
        &self.state
    }

    /// Returns the state in which each card has the measured speed of its GPU model.
    pub(crate) fn timed_state(&self) -> State {
        let mut state = self.state.clone();
        self.speeds.iter().for_each(|speeds| state.set_speed_summary(speeds, |_| 1.0));
        state
    }

    fn without_agents(is_any_agent: bool) -> Self {
        Self {
            state: State { is_from_views: true, ..State::default() },
            is_any_agent,
            away: BTreeSet::new(),
            speeds: None,
        }
    }

    fn join(&mut self, agent: AgentName, offer: &Offer) {
        let offer = Offer {
            vram_bytes_foreign: ByteSize(0),
            max_jobs_per_gpu: Some(1),
            availability: Availability::default(),
            ..offer.clone()
        };
        // An agent that needs an upgrade counts as it will be afterwards.
        let (key_hash, version, protocol) = ([0; 32], String::new(), Some(PROTOCOL));
        let active = Vec::new();
        let join = Command::Join {
            agent,
            key_hash,
            instance: 0,
            offer,
            active,
            version,
            protocol,
            now_ms: 0,
        };
        // All agents have one key, so none is refused.
        let _ = self.state.apply(join);
    }

    /// Returns the connected agents, smallest GPU first.
    pub(crate) fn agents(&self) -> Vec<&Agent> {
        let mut agents =
            Vec::from_iter(self.state.agents().filter(|it| !self.away.contains(&it.name)));
        agents.sort_by_key(|it| (it.offer.gpu.vram_bytes_total, &it.offer.gpu.name));
        agents
    }
}
