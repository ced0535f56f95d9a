//! The level at which a job with `layer_offloading` runs on a GPU, and what that costs.

use fleetune_estimate::streaming::StreamingLevel;
use fleetune_shared::{AttemptEnd, ByteSize, Device, JobSpec, Ratio};

use crate::oom_retry::{AdjustedRun, OomRetry};
use crate::state::{Agent, Job, ResourceRequest, Room, State};

/// Most retries after running out of memory that stream more blocks. Each plans for an eighth less.
const RETRIES_MAX: usize = 3;

/// Describes how a job runs on the smallest GPU of the fleet on which it streams blocks.
#[must_use]
pub fn streaming_note(state: &State, spec: &JobSpec) -> Option<String> {
    let request = ResourceRequest::of(spec);
    let streams = state.agents().filter_map(|agent| {
        let level = state.fit(&request, &Room::empty(agent)).ok()?.level?;
        (level.blocks > 0).then_some((&agent.offer.gpu, level))
    });
    let (gpu, level) = streams.min_by_key(|(gpu, _)| gpu.vram_bytes_total)?;
    Some(format!("on {}, a run {}", gpu.name, level.describe(spec.model.num_hidden_layers)))
}

impl Job {
    /// Returns the level of its attempt on an agent's GPU, or of one that would begin there now; `None`
    /// if it cannot stream.
    pub(crate) fn level_on(&self, agent: &Agent) -> Option<StreamingLevel> {
        if !self.may_stream() {
            return None;
        }
        let need = self.host_need();
        match self.lease().filter(|lease| lease.agent == agent.name) {
            Some(lease) => need.level_within(agent.family.device, lease.vram_bytes_budget()),
            None => Some(need.level_on(&agent.offer.gpu, agent.offer.usable())?.1),
        }
    }

    /// Returns the factor by which the reservation of a job that may stream exceeds what it plans for.
    pub(crate) fn streaming_correction(&self) -> Ratio {
        let retries =
            if self.spec.common().recipe().is_some() { self.times_out_of_memory() } else { 0 };
        let eighths = |count: usize| ByteSize(8 - count.min(RETRIES_MAX) as u64);
        Ratio::of(eighths(0), eighths(retries)).unwrap_or(Ratio::ONE)
    }

    /// Returns the retry of a run that has streamed and run out of memory, if it can stream more blocks.
    pub(crate) fn retry_streaming_more(&self, agent: &Agent) -> Option<OomRetry> {
        let (level, least) =
            (self.level_on(agent)?, self.host_need().level_within(Device::Cuda, ByteSize(0))?);
        let can_stream_more = (1..least.blocks).contains(&level.blocks)
            && self.times_out_of_memory() < RETRIES_MAX
            && self.spec.common().recipe().is_some();
        can_stream_more.then(|| {
            OomRetry::MoreCheckpointing(AdjustedRun {
                change: self.oom_retry.adapted().and_then(|it| it.change),
                estimates: self.attempt_spec().estimates,
                vram_bytes_min: least.need,
                tried_on: Device::Cuda,
            })
        })
    }

    fn times_out_of_memory(&self) -> usize {
        self.attempts.iter().filter(|it| it.end == AttemptEnd::OutOfMemory).count()
    }

    /// Returns the host memory of that attempt, without [`State::host_reserve`].
    pub(crate) fn host_bytes_on(&self, agent: &Agent) -> ByteSize {
        self.host_need().on(agent.family.device, self.level_on(agent))
    }
}

impl State {
    /// Returns a level with the times on an agent's bus.
    pub(super) fn on_bus_of(&self, agent: &Agent, level: StreamingLevel) -> StreamingLevel {
        level.on_bus(self.host_link(&agent.name).bus_bytes_per_second)
    }

    /// Returns how many times as long the steps and the validation answers of a job take on an agent because
    /// of copies from host memory.
    pub(crate) fn slowdown_on(&self, job: &Job, agent: &Agent) -> f64 {
        let Some(level) = job.level_on(agent) else { return 1.0 };
        let (level, all) =
            (self.on_bus_of(agent, level), job.work_kind().validation.factor(Device::Cuda));
        (level.slowdown() + (all - 1.0) * level.slowdown_of_answers()) / all
    }
}
