//! Whether a job fits a GPU, and how it would run there. [`State::fit`] is the only answer.
//!
//! ```text
//!   request ──┐                ┌─▶ GpuPlan:  memory on the GPU and on its machine, streamed blocks
//!             ├─▶ State::fit ──┤
//!   Room ─────┘                └─▶ Obstacle: the first rule that the job fails
//! ```
//!
//! Callers differ only in their [`Room`], which says what else is on the GPU and which jobs would
//! leave. Whether an agent takes any job at all, by its session, its owner or a booking, is
//! [`State::is_open`].

mod hosts;
mod obstacle;
mod room;

use fleetune_estimate::streaming::StreamingLevel;
use fleetune_shared::ByteSize;

pub(crate) use self::hosts::{HostUsage, Hosts, host_bytes_of_jobs};
pub use self::obstacle::Obstacle;
pub(crate) use self::room::{Avoidance, Room};
use crate::state::{Agent, ResourceRequest, State};

/// The way in which a job would run on one GPU. The model of speed turns it into a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GpuPlan {
    /// Least reservation on the GPU.
    pub vram_bytes: ByteSize,
    /// Memory that the GPU's machine needs for the job alone.
    pub host_bytes: ByteSize,
    /// Part of `host_bytes` that stays free for the machine's owner, and serves all jobs there.
    host_reserve: ByteSize,
    /// Streamed blocks, and the time of their copies; `None` for a job that may not stream.
    pub level: Option<StreamingLevel>,
}

/// Returns whether a GPU with this answer lets the fleet accept the job. A job waits for an owner to allow its
/// rewards, so they do not count.
#[must_use]
pub fn is_accepted(answer: &Result<GpuPlan, Obstacle>) -> bool {
    matches!(answer, Ok(_) | Err(Obstacle::Rewards))
}

impl GpuPlan {
    /// Returns what the job takes of its machine.
    pub(crate) fn host_usage(&self) -> HostUsage {
        let reserve_bytes = self.host_reserve.0;
        HostUsage { own_bytes: self.host_bytes.0 - reserve_bytes, reserve_bytes }
    }

    /// Returns how many times as long a step takes as with all weights on the GPU.
    pub(crate) fn slowdown(&self) -> f64 {
        self.level.map_or(1.0, |level| level.slowdown())
    }
}

impl State {
    /// Returns the plan of a request in a room, or the first obstacle. Lasting obstacles come first.
    pub(crate) fn fit(
        &self,
        request: &ResourceRequest,
        room: &Room<'_>,
    ) -> Result<GpuPlan, Obstacle> {
        let agent = room.agent;
        self.check_capability(request, agent)?;
        let least = self.need(request, agent.family).filter(|it| *it <= agent.offer.gpu.usable());
        let least = least.ok_or(Obstacle::TooSmall)?;
        // No flag of an owner helps a GPU that is too small, so this comes second.
        if !request.has_permission_of(agent) {
            return Err(Obstacle::Rewards);
        }
        if room.counts_version && agent.has_other_protocol() {
            return Err(Obstacle::Version);
        }
        let plan = self.plan_within(request, agent, least, room.vram_bytes_usable);
        if let Some((needed, lockable)) = self.lacks_lock(request, agent, &plan) {
            return Err(Obstacle::LockBesidePrograms { needed, lockable });
        }
        room.admit(request, &plan, self.programs_beside(request, room, &plan))?;
        Ok(plan)
    }

    /// Returns the host memory of other programs that a plan has to leave. Only a trainer that locks memory
    /// refuses to start beside them, since the system can swap any other.
    fn programs_beside(
        &self,
        request: &ResourceRequest,
        room: &Room<'_>,
        plan: &GpuPlan,
    ) -> ByteSize {
        let locks = request.host.locked_on(room.agent.family.device, plan.level).0 > 0;
        let link = (locks && room.has_programs).then(|| self.host_link(&room.agent.name));
        link.and_then(|it| it.programs_bytes).unwrap_or_default()
    }

    /// Returns whether an agent could run a request, if its GPU were large enough and empty.
    pub(crate) fn suits(&self, request: &ResourceRequest, agent: &Agent) -> bool {
        self.check_capability(request, agent).is_ok() && request.has_permission_of(agent)
    }

    /// Returns the plan of a request on an agent's GPU beside the other programs, even if an obstacle
    /// keeps the job from it. `None` without an estimate for the device.
    pub(crate) fn plan_on(&self, request: &ResourceRequest, agent: &Agent) -> Option<GpuPlan> {
        let least = self.need(request, agent.family)?;
        Some(self.plan_within(request, agent, least, agent.offer.usable()))
    }

    /// Returns whether the GPU of a connected agent takes jobs now.
    pub(crate) fn is_open(&self, agent: &Agent, now_ms: u64) -> bool {
        agent.accepts_jobs(now_ms) && self.booking_on(&agent.name).is_none()
    }

    /// Returns whether a request keeps away from the agents on which its job has failed. It does if
    /// another of the `open` agents could run it, now or later, or if it waits for one to come.
    pub(crate) fn avoidance<'a>(
        &self,
        request: &ResourceRequest,
        mut open: impl Iterator<Item = &'a Agent>,
        now_ms: u64,
    ) -> Avoidance {
        let avoidance = Avoidance::At(now_ms);
        let could_run =
            |agent| self.fit(request, &Room::without_jobs(agent).avoiding(avoidance)).is_ok();
        if !request.avoids.is_empty() && (request.awaits_other_machine || open.any(could_run)) {
            avoidance
        } else {
            Avoidance::Off
        }
    }

    /// Checks all that neither the GPU's memory nor its owner's permissions decide.
    fn check_capability(&self, request: &ResourceRequest, agent: &Agent) -> Result<(), Obstacle> {
        if request.unmet_by(agent).is_some() {
            return Err(Obstacle::Requirements);
        }
        if request.is_declined_by(agent) {
            return Err(Obstacle::Declined);
        }
        if request.host.is_none() {
            return Ok(());
        }
        let plan = self.plan_within(request, agent, ByteSize(0), agent.offer.gpu.usable());
        if let Some(total) = agent.offer.host_memory_bytes.filter(|it| *it < plan.host_bytes) {
            return Err(Obstacle::HostTooSmall { needed: plan.host_bytes, total });
        }
        let lack = self.lacks_lock(request, agent, &plan);
        lack.map_or(Ok(()), |(needed, lockable)| Err(Obstacle::CannotLock { needed, lockable }))
    }

    /// Returns the memory that a plan locks and the most that an agent's driver does, if that is less.
    fn lacks_lock(
        &self,
        request: &ResourceRequest,
        agent: &Agent,
        plan: &GpuPlan,
    ) -> Option<(ByteSize, ByteSize)> {
        let needed =
            Some(request.host.locked_on(agent.family.device, plan.level)).filter(|it| it.0 > 0)?;
        Some((needed, self.host_link(&agent.name).lockable_bytes.filter(|it| *it < needed)?))
    }

    /// Returns the plan of a request that needs at least `least`, where jobs can use `usable` of the GPU.
    /// A job that may stream plans for all of that, so it waits for other jobs rather than stream beside
    /// them.
    fn plan_within(
        &self,
        request: &ResourceRequest,
        agent: &Agent,
        least: ByteSize,
        usable: ByteSize,
    ) -> GpuPlan {
        let (reserved, level) = request.host.level_on(&agent.offer.gpu, usable).unzip();
        let level = level.map(|level| self.on_bus_of(agent, level));
        let host_reserve = self.host_reserve(&agent.name, level);
        let own = request.host.on(agent.family.device, level);
        GpuPlan {
            vram_bytes: reserved.map_or(least, |reserved| reserved.max(least)),
            host_bytes: ByteSize(own.0.saturating_add(host_reserve.0)),
            host_reserve,
            level,
        }
    }
}
