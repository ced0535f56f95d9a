//! Programs and jobs with which a job would share a GPU and its machine.

use fleetune_shared::{ByteSize, JobId};

use super::{GpuPlan, Hosts, Obstacle};
use crate::state::{Agent, Reservation, ResourceRequest};

/// Whether a job keeps away from the agents on which it has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Avoidance {
    Off,
    /// The failures that still count at this time keep it away.
    At(u64),
}

/// An agent's GPU with the programs and jobs that a new job would meet there.
#[derive(Clone, Copy)]
pub(crate) struct Room<'a> {
    pub(super) agent: &'a Agent,
    /// Memory for all jobs, without that of other programs.
    pub(super) vram_bytes_usable: ByteSize,
    /// Whether other programs use the machine's memory.
    pub(super) has_programs: bool,
    /// Whether the agent counts with the version that it runs, and not as it will be after an upgrade.
    pub(super) counts_version: bool,
    /// Memory and number of the jobs on the GPU, including leaving jobs and those that a round has placed.
    vram_bytes_reserved: u64,
    jobs: u32,
    reservations: &'a [Reservation],
    /// Anti-affinity labels of jobs that have no reservation yet.
    planned_labels: &'a [&'a str],
    /// `None` if no job holds memory of the machine.
    hosts: Option<&'a Hosts<'a>>,
    leaves: &'a dyn Fn(JobId) -> bool,
    avoidance: Avoidance,
}

impl<'a> Room<'a> {
    /// Returns the GPU without jobs and other programs. A job that does not fit it never runs there.
    pub(crate) fn empty(agent: &'a Agent) -> Self {
        Self {
            agent,
            vram_bytes_usable: agent.offer.gpu.usable(),
            has_programs: false,
            counts_version: false,
            vram_bytes_reserved: 0,
            jobs: 0,
            reservations: &[],
            planned_labels: &[],
            hosts: None,
            leaves: &|_| false,
            avoidance: Avoidance::Off,
        }
    }

    /// Returns the GPU once all jobs of its machine have ended. Other programs stay.
    pub(crate) fn without_jobs(agent: &'a Agent) -> Self {
        Self {
            vram_bytes_usable: agent.offer.usable(),
            has_programs: true,
            counts_version: true,
            ..Self::empty(agent)
        }
    }

    /// Returns the GPU as it is now.
    pub(crate) fn now(agent: &'a Agent, hosts: &'a Hosts<'a>) -> Self {
        let allocations = &agent.allocations;
        Self::planned(
            agent,
            hosts,
            agent.offer.usable(),
            allocations.vram_bytes,
            allocations.jobs(),
        )
        .with_neighbours(&allocations.reservations, &[])
    }

    /// Returns the GPU as a plan counts it, with some `jobs` that reserve memory.
    pub(crate) fn planned(
        agent: &'a Agent,
        hosts: &'a Hosts<'a>,
        vram_bytes_usable: ByteSize,
        vram_bytes_reserved: u64,
        jobs: u32,
    ) -> Self {
        Self {
            vram_bytes_usable,
            vram_bytes_reserved,
            jobs,
            hosts: Some(hosts),
            ..Self::without_jobs(agent)
        }
    }

    /// Names the counted jobs: by their reservations, or else by their anti-affinity labels.
    pub(crate) fn with_neighbours(
        self,
        reservations: &'a [Reservation],
        planned_labels: &'a [&'a str],
    ) -> Self {
        Self { reservations, planned_labels, ..self }
    }

    /// Returns the room after the jobs that `leaves` accepts have left the GPU and its machine.
    pub(crate) fn without(self, leaves: &'a dyn Fn(JobId) -> bool) -> Self {
        Self { leaves, ..self }
    }

    pub(crate) fn avoiding(self, avoidance: Avoidance) -> Self {
        Self { avoidance, ..self }
    }

    /// Returns the memory that the staying jobs reserve, and their number.
    pub(crate) fn staying(&self) -> (ByteSize, u32) {
        let (mut bytes, mut jobs) = (self.vram_bytes_reserved, self.jobs);
        for leaving in self.reservations.iter().filter(|it| (self.leaves)(it.job)) {
            bytes -= leaving.vram_bytes;
            jobs -= 1;
        }
        (ByteSize(bytes), jobs)
    }

    /// Returns the memory that the staying jobs and other programs leave.
    pub(crate) fn vram_bytes_available(&self) -> ByteSize {
        ByteSize(self.vram_bytes_usable.0.saturating_sub(self.staying().0.0))
    }

    /// Checks the obstacles that pass: with time, or when other jobs and programs end. The plan has to
    /// leave `programs` of the machine's memory.
    pub(super) fn admit(
        &self,
        request: &ResourceRequest,
        plan: &GpuPlan,
        programs: ByteSize,
    ) -> Result<(), Obstacle> {
        let (agent, (reserved, jobs)) = (self.agent, self.staying());
        let is_full = jobs >= agent.jobs_max();
        if is_full && jobs < agent.offer.jobs_max() {
            return Err(Obstacle::Probation);
        }
        if let Avoidance::At(now_ms) = self.avoidance
            && let Some(until_ms) = request.avoids_until(&agent.name, now_ms)
        {
            return Err(Obstacle::Avoided { for_ms: until_ms - now_ms });
        }
        self.admit_to_host(plan, programs)?;
        if plan.vram_bytes.0 > self.vram_bytes_usable.0.saturating_sub(reserved.0) {
            return Err(Obstacle::Busy);
        }
        if request.anti_affinity().is_some_and(|label| self.has_label(label)) {
            return Err(Obstacle::AntiAffinity);
        }
        if is_full { Err(Obstacle::Full) } else { Ok(()) }
    }

    fn admit_to_host(&self, plan: &GpuPlan, programs: ByteSize) -> Result<(), Obstacle> {
        let needed = plan.host_bytes;
        let Some(total) = self.agent.offer.host_memory_bytes.filter(|_| needed.0 > 0) else {
            return Ok(());
        };
        let left = total.0.saturating_sub(programs.0);
        if needed.0 > left {
            return Err(Obstacle::HostBesidePrograms { needed, programs, total });
        }
        let held = self
            .hosts
            .map_or(ByteSize(0), |hosts| hosts.held(self.agent, plan.host_reserve, self.leaves));
        if held.0 + needed.0 > left {
            return Err(Obstacle::HostHeld { needed, held, programs, total });
        }
        Ok(())
    }

    fn has_label(&self, label: &str) -> bool {
        let mut staying = self.reservations.iter().filter(|it| !(self.leaves)(it.job));
        self.planned_labels.contains(&label)
            || staying.any(|it| it.anti_affinity.as_deref() == Some(label))
    }
}
