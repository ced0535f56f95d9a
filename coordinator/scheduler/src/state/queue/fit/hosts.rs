//! Host memory of the fleet's machines, which all agents of a machine share.

use std::collections::HashMap;

use fleetune_shared::{AgentName, ByteSize, JobId};

use crate::state::{Agent, ResourceRequest, State};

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
struct HostUsage {
    job: JobId,
    own_bytes: u64,
    /// Reserve of the machine's owner, of which only the largest counts.
    reserve_bytes: u64,
}

/// Host memory that jobs hold or wait for.
#[derive(Default)]
pub(crate) struct Hosts<'a> {
    /// `None` if no job is counted.
    state: Option<&'a State>,
    held: HashMap<Machine<'a>, Vec<HostUsage>>,
    /// Bytes that later jobs must leave to the waiting jobs of this round.
    awaited: HashMap<Machine<'a>, u64>,
}

impl<'a> Hosts<'a> {
    /// Counts the jobs of all agents, also of those that take no new ones. Spares that scan if none of
    /// `requests` needs host memory.
    pub(crate) fn for_requests<'r>(
        state: &'a State,
        requests: impl IntoIterator<Item = &'r ResourceRequest>,
    ) -> Self {
        let mut hosts = Self { state: Some(state), ..Self::default() };
        if requests.into_iter().all(|request| request.host.is_none()) {
            return hosts;
        }
        for agent in state.agents() {
            for job in agent.allocations.reservations.iter().filter_map(|it| state.job(it.job)) {
                let reserve = state.host_reserve(&agent.name, job.level_on(agent));
                hosts.add(agent, job.id, job.host_bytes_on(agent).0, reserve.0);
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
        let staying = self.held.get(&machine).into_iter().flatten().filter(|it| !leaves(it.job));
        let (own, largest) = staying
            .fold((0, 0), |(own, largest), it| (own + it.own_bytes, it.reserve_bytes.max(largest)));
        let awaited = self.awaited.get(&machine).copied().unwrap_or(0);
        ByteSize(own + largest.saturating_sub(reserve.0) + awaited)
    }

    /// Counts a job that is placed with the `host_bytes` of its plan.
    pub(crate) fn hold(&mut self, agent: &'a Agent, job: JobId, host_bytes: ByteSize) {
        let reserve = self.state.filter(|_| host_bytes.0 > 0).and_then(|state| {
            Some(state.host_reserve(&agent.name, state.job(job)?.level_on(agent)))
        });
        let reserve = reserve.filter(|it| *it < host_bytes).unwrap_or_default();
        self.add(agent, job, host_bytes.0 - reserve.0, reserve.0);
    }

    fn add(&mut self, agent: &'a Agent, job: JobId, own_bytes: u64, reserve_bytes: u64) {
        if own_bytes > 0 {
            let usage = HostUsage { job, own_bytes, reserve_bytes };
            self.held.entry(Machine::of(agent)).or_default().push(usage);
        }
    }

    pub(crate) fn release(&mut self, agent: &'a Agent, job: JobId) {
        if let Some(jobs) = self.held.get_mut(&Machine::of(agent)) {
            jobs.retain(|it| it.job != job);
        }
    }

    /// Keeps later jobs from the memory that a waiting job needs on an agent's machine.
    pub(crate) fn set_aside(&mut self, agent: &'a Agent, bytes: ByteSize) {
        *self.awaited.entry(Machine::of(agent)).or_default() += bytes.0;
    }

    /// Undoes all [`Self::set_aside`].
    pub(crate) fn start_round(&mut self) {
        self.awaited.clear();
    }
}
