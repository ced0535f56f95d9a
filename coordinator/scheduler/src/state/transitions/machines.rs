//! Faults of machines: they pass from one allocation to the next, and end no job that another
//! machine could run.

use std::collections::{BTreeMap, BTreeSet};

use fleetune_shared::internal::HasKind;
use fleetune_shared::view::JobPhase;
use fleetune_shared::{AgentName, FailureKind, JobId};

use crate::state::agents::machines::MachineFaults;
use crate::state::agents::temporary::TemporaryLookups;
use crate::state::jobs::faults::{AVOID_MS, OtherMachine, late_retry_ms};
use crate::state::{Agent, Avoid, Command, Effect, Job, Report, ResourceRequest, State};

/// Identity of an agent's machine.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum MachineId<'a> {
    /// Name that a temporary agent has reported.
    Named(&'a str),
    /// Number that the agents of a workstation share.
    Host(u64),
    /// Permanent agent that reports no such number.
    Of(&'a AgentName),
}

/// Returns the agents on which a job has failed, with the time until which it prefers others.
fn failed_on(job: &Job) -> impl Iterator<Item = (&AgentName, u64)> {
    job.avoids.iter().filter_map(|(agent, avoid)| match avoid {
        Avoid::Fault { until_ms } => Some((agent, *until_ms)),
        Avoid::Unreadable { .. } => None,
    })
}

impl State {
    /// Returns the unfinished jobs that avoid any agent.
    pub(super) fn avoiding_jobs(&self) -> impl Iterator<Item = &Job> {
        let phases = [JobPhase::Queued, JobPhase::Assigned, JobPhase::Running, JobPhase::Paused];
        let unfinished = phases.into_iter().flat_map(move |phase| self.in_phase(phase));
        unfinished.filter_map(move |id| self.job(id)).filter(|job| !job.avoids.is_empty())
    }

    /// Adds the faults of those `agents` that are on the machine of `faults`.
    fn add_faults(&self, faults: &mut MachineFaults, agents: &BTreeMap<AgentName, String>) {
        let here = agents.iter().filter(|(_, machine)| **machine == faults.machine);
        let here: BTreeSet<&AgentName> = here.map(|(agent, _)| agent).collect();
        for agent in here.iter().filter_map(|agent| self.agent(agent)) {
            faults.health.keep_worse(&agent.health);
        }
        for job in self.avoiding_jobs() {
            for (_, until_ms) in failed_on(job).filter(|(agent, _)| here.contains(agent)) {
                faults.avoid(job.id, until_ms);
            }
        }
    }

    /// Stores the faults of ended allocations with their machines: those of agents that are gone, and
    /// of the last one under the name `reused`.
    pub(super) fn store_faults(&mut self, reused: &AgentName) {
        let mut machines = std::mem::take(&mut self.temporary_agents.machines);
        let (ended, running): (BTreeMap<_, _>, BTreeMap<_, _>) =
            std::mem::take(&mut machines.of_agents)
                .into_iter()
                .partition(|(agent, _)| agent == reused || !self.is_present(agent));
        machines.of_agents = running;
        for machine in ended.values().cloned().collect::<BTreeSet<String>>() {
            let mut faults = MachineFaults { machine, ..MachineFaults::default() };
            self.add_faults(&mut faults, &ended);
            machines.store(faults);
        }
        machines.prune(|id, until_ms| {
            let job = self.job(id).filter(|job| !job.is_final());
            job.is_some_and(|job| job.machine_failures > 0 || until_ms > self.clock_ms)
        });
        self.temporary_agents.machines = machines;
    }

    /// Gives a new allocation the faults of earlier and running ones on its machine.
    pub(super) fn inherit_faults(&mut self, name: &AgentName, machine: &str) -> Vec<Effect> {
        let machines = &self.temporary_agents.machines;
        let stored = machines.faulty.iter().find(|it| it.machine == machine).cloned();
        let mut faults =
            MachineFaults { machine: machine.to_owned(), ..stored.unwrap_or_default() };
        self.add_faults(&mut faults, &machines.of_agents);
        // Stored times do not follow a clock that is set back.
        let latest_ms = self.clock_ms.saturating_add(AVOID_MS);
        faults.health.move_times(|ms| ms.min(latest_ms));
        if let Some(agent) = self.agents.get_mut(name) {
            agent.health = faults.health;
        }
        for (id, until_ms) in &faults.avoided_by {
            let avoid = Avoid::Fault { until_ms: latest_ms.min(*until_ms) };
            self.change(*id, |job| _ = job.avoids.insert(name.clone(), avoid));
        }
        faults.avoided_by.into_keys().map(Effect::JobChanged).collect()
    }

    /// Decides about the report of a machine failure after a job's regular retries. Returns the delay
    /// of its next attempt; `None` if it ends, and for other commands.
    pub(in crate::state) fn late_retry_ms(&self, command: &Command) -> Option<u64> {
        let Command::Report {
            agent,
            job,
            report: Report::Failed { kind: FailureKind::Machine | FailureKind::Hung, .. },
            ..
        } = command
        else {
            return None;
        };
        // Requests wait for a server, and should get its error soon.
        let job = self.job(*job).filter(|job| !job.spec.kind().serves())?;
        let tried: BTreeSet<&AgentName> = failed_on(job).map(|it| it.0).chain([agent]).collect();
        let machines = self.count_machines(job.id, &tried);
        late_retry_ms(job.machine_failures + 1, machines, self.other_machine(job, &tried))
    }

    /// Returns `None` for a temporary agent whose machine is unknown.
    fn machine_id<'a>(&'a self, agent: &'a Agent) -> Option<MachineId<'a>> {
        if self.is_temporary(&agent.name) {
            let machine = self.temporary_agents.machines.of_agents.get(&agent.name)?;
            return Some(MachineId::Named(machine));
        }
        Some(agent.offer.host_id.map_or(MachineId::Of(&agent.name), MachineId::Host))
    }

    /// Counts the machines on which a job has failed, under the names `tried` or earlier ones.
    fn count_machines(&self, job: JobId, tried: &BTreeSet<&AgentName>) -> usize {
        let stored = self.temporary_agents.machines.faulty.iter();
        let stored = stored.filter(|it| it.avoided_by.contains_key(&job));
        let stored = stored.map(|it| MachineId::Named(&it.machine));
        let listed = tried.iter().filter_map(|name| self.machine_id(self.agent(name)?));
        stored.chain(listed).collect::<BTreeSet<_>>().len()
    }

    /// Returns the best chance of a job that has failed on the agents `tried`.
    fn other_machine(&self, job: &Job, tried: &BTreeSet<&AgentName>) -> OtherMachine {
        let request = ResourceRequest::for_job(job);
        let chance = |agent: &Agent| {
            let is_new = !tried.contains(&agent.name);
            let takes_jobs = agent.is_schedulable() && !agent.paused;
            if is_new && takes_jobs && self.machine_id(agent).is_some() {
                OtherMachine::Present
            } else if is_new || self.is_temporary(&agent.name) {
                OtherMachine::MayCome
            } else {
                OtherMachine::Lacking
            }
        };
        let suitable = self.agents().filter(|it| self.can_hold(&request, it) && request.suits(it));
        suitable.map(chance).max().unwrap_or(OtherMachine::Lacking)
    }
}
