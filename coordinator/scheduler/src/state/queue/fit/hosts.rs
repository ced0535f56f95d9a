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

/// Host memory that jobs hold or wait for.
#[derive(Default)]
pub(crate) struct Hosts<'a> {
    held: HashMap<Machine<'a>, Vec<(JobId, u64)>>,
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
        let mut hosts = Self::default();
        if requests.into_iter().all(|request| request.host.is_none()) {
            return hosts;
        }
        for agent in state.agents() {
            for job in agent.allocations.reservations.iter().filter_map(|it| state.job(it.job)) {
                hosts.hold(agent, job.id, job.host_bytes_on(agent));
            }
        }
        hosts
    }

    /// Returns the memory that jobs hold or wait for on an agent's machine, without the jobs that `leaves`
    /// accepts.
    pub(super) fn held(&self, agent: &'a Agent, leaves: impl Fn(JobId) -> bool) -> ByteSize {
        let machine = Machine::of(agent);
        let staying =
            self.held.get(&machine).into_iter().flatten().filter(|(job, _)| !leaves(*job));
        ByteSize(staying.map(|(_, bytes)| bytes).chain(self.awaited.get(&machine)).sum())
    }

    pub(crate) fn hold(&mut self, agent: &'a Agent, job: JobId, bytes: ByteSize) {
        if bytes.0 > 0 {
            self.held.entry(Machine::of(agent)).or_default().push((job, bytes.0));
        }
    }

    pub(crate) fn release(&mut self, agent: &'a Agent, job: JobId) {
        if let Some(jobs) = self.held.get_mut(&Machine::of(agent)) {
            jobs.retain(|(other, _)| *other != job);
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
