//! Host memory of the fleet's machines, which all agents of a machine share.

use std::collections::HashMap;

use fleetune_estimate::host::HOST_BYTES_MIN;
use fleetune_shared::{AgentName, ByteSize, JobId};

use crate::state::{Agent, Job, ResourceRequest, State};

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Machine<'a> {
    Id(u64),
    /// An agent that does not name its machine counts as alone on it.
    Of(&'a AgentName),
}

impl<'a> Machine<'a> {
    fn of(agent: &'a Agent) -> Self {
        agent.offer.host_id.map_or(Self::Of(&agent.name), Self::Id)
    }
}

/// Host memory of one job.
#[derive(Clone, Copy)]
pub(crate) struct HostUsage {
    pub(super) own_bytes: u64,
    /// Reserve of the machine's owner, of which only the largest counts.
    pub(super) reserve_bytes: u64,
}

/// Returns the most memory that the jobs of an agent's machine use. Each has a process, also if it locks nothing.
pub(crate) fn host_bytes_of_jobs(state: &State, agent: &Agent) -> ByteSize {
    let of_agent =
        |it| jobs_of(state, it).map(move |job| job.host_bytes_on(it).0.max(HOST_BYTES_MIN));
    let agents = state.agents().filter(|it| Machine::of(it) == Machine::of(agent));
    ByteSize(agents.flat_map(of_agent).sum())
}

fn jobs_of<'a>(state: &'a State, agent: &'a Agent) -> impl Iterator<Item = &'a Job> {
    agent.allocations.reservations.iter().filter_map(|it| state.job(it.job))
}

/// Host memory that jobs hold or wait for.
#[derive(Default)]
pub(crate) struct Hosts<'a> {
    held: HashMap<Machine<'a>, Vec<(JobId, HostUsage)>>,
    /// Memory that later jobs must leave to the waiting jobs of this round.
    awaited: HashMap<Machine<'a>, Vec<HostUsage>>,
}

impl<'a> Hosts<'a> {
    /// Counts the jobs of all agents, also of those that take no new ones. Spares that scan if none of
    /// `requests` needs host memory.
    pub(crate) fn for_requests<'r>(
        state: &'a State,
        requests: impl IntoIterator<Item = &'r ResourceRequest>,
    ) -> Self {
        let mut hosts = Self::default();
        if requests.into_iter().all(|request| request.host.is_none()) {
            return hosts;
        }
        for agent in state.agents() {
            for job in jobs_of(state, agent) {
                let reserve_bytes = state.host_reserve(&agent.name, job.level_on(agent)).0;
                let own_bytes = job.host_bytes_on(agent).0;
                hosts.hold(agent, job.id, HostUsage { own_bytes, reserve_bytes });
            }
        }
        hosts
    }

    /// Returns the memory that jobs hold or wait for on an agent's machine, without the jobs that `leaves`
    /// accepts. It has only the part of their reserve that exceeds the `reserve` of a further job.
    pub(super) fn held(
        &self,
        agent: &'a Agent,
        reserve: ByteSize,
        leaves: impl Fn(JobId) -> bool,
    ) -> ByteSize {
        let machine = Machine::of(agent);
        let staying =
            self.held.get(&machine).into_iter().flatten().filter(|(job, _)| !leaves(*job));
        let usages =
            staying.map(|(_, it)| it).chain(self.awaited.get(&machine).into_iter().flatten());
        let (own, largest) = usages
            .fold((0, 0), |(own, largest), it| (own + it.own_bytes, it.reserve_bytes.max(largest)));
        ByteSize(own + largest.saturating_sub(reserve.0))
    }

    /// Counts a job on an agent's machine.
    pub(crate) fn hold(&mut self, agent: &'a Agent, job: JobId, usage: HostUsage) {
        if usage.own_bytes > 0 {
            self.held.entry(Machine::of(agent)).or_default().push((job, usage));
        }
    }

    pub(crate) fn release(&mut self, agent: &'a Agent, job: JobId) {
        if let Some(jobs) = self.held.get_mut(&Machine::of(agent)) {
            jobs.retain(|(it, _)| *it != job);
        }
    }

    /// Keeps later jobs from the memory that a waiting job needs on an agent's machine.
    pub(crate) fn set_aside(&mut self, agent: &'a Agent, usage: HostUsage) {
        if usage.own_bytes > 0 {
            self.awaited.entry(Machine::of(agent)).or_default().push(usage);
        }
    }

    /// Undoes all [`Self::set_aside`].
    pub(crate) fn start_round(&mut self) {
        self.awaited.clear();
    }
}
