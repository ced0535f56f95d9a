//! Faults of machines: they pass from one allocation to the next, and end no job that another
//! machine could run.

use std::collections::{BTreeMap, BTreeSet};

use fleetune_shared::view::JobPhase;
use fleetune_shared::{AgentName, FailureKind, JobId};

use crate::state::agents::machines::MachineFaults;
use crate::state::jobs::faults::{
    AVOID_MS, LATE_RETRY_MS, OTHER_NODE_WITHIN_MS, OtherMachine, WITNESSES_MIN,
};
use crate::state::{Agent, Avoid, Command, Effect, Job, Phase, Report, ResourceRequest, State};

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
    /// of the last one under the name `ending`.
    pub(super) fn store_faults(&mut self, ending: &AgentName) {
        let mut machines = std::mem::take(&mut self.temporary_agents.machines);
        let (ended, running): (BTreeMap<_, _>, BTreeMap<_, _>) =
            std::mem::take(&mut machines.of_agents)
                .into_iter()
                .partition(|(agent, _)| agent == ending || !self.is_present(agent));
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
        let job = self.job(self.whole_job(*job)).filter(|job| !job.spec.kind().serves())?;
        self.other_machine(job, agent).map(|_| LATE_RETRY_MS)
    }

    /// Returns `None` for a temporary agent whose machine is unknown.
    fn machine_id<'a>(&'a self, agent: &'a Agent) -> Option<MachineId<'a>> {
        if self.is_temporary(&agent.name) {
            let machine = self.temporary_agents.machines.of_agents.get(&agent.name)?;
            return Some(MachineId::Named(machine));
        }
        Some(agent.offer.host_id.map_or(MachineId::Of(&agent.name), MachineId::Host))
    }

    /// Counts the machines on which a job has failed, under the names `tried` or earlier ones, and on
    /// which no job outside its sweep fails.
    fn count_witnesses(&self, job: &Job, tried: &BTreeSet<&AgentName>) -> usize {
        let in_sweep = |other: &Job| job.spec.sweep.is_some() && other.spec.sweep == job.spec.sweep;
        let is_same_work = |id: JobId| id == job.id || self.job(id).is_some_and(in_sweep);
        let stored = self.temporary_agents.machines.avoided_by(job.id);
        let stored = stored.map(|it| (MachineId::Named(&it.machine), &it.health));
        let listed = tried.iter().filter_map(|name| self.agent(name));
        let listed = listed.filter_map(|agent| Some((self.machine_id(agent)?, &agent.health)));
        let mut is_faulty: BTreeMap<MachineId<'_>, bool> = BTreeMap::new();
        for (machine, health) in stored.chain(listed) {
            *is_faulty.entry(machine).or_default() |= health.has_failed_besides(is_same_work);
        }
        is_faulty.into_values().filter(|is_faulty| !is_faulty).count()
    }

    /// Returns the measured time for which a job has failed in allocations. With `counts_undated`,
    /// other failures count by the job's records. Those that it has dropped count at the same rate.
    fn failing_ms(&self, job: &Job, counts_undated: bool) -> u64 {
        if let Some(since_ms) = self.temporary_agents.machines.failing_since_ms.get(&job.id) {
            return self.age_ms(*since_ms);
        }
        let failures = if counts_undated { u64::from(job.machine_failures) } else { 0 };
        let oldest = (1..=failures).zip(job.attempts.iter().rev()).last();
        oldest.map_or(0, |(kept, it)| self.age_ms(it.ended_ms).saturating_mul(failures) / kept)
    }

    /// Returns the best chance of a job whose latest failure is on the agent `last`; `None` if the
    /// job is the cause, or the fleet has nothing else.
    pub(crate) fn other_machine(&self, job: &Job, last: &AgentName) -> Option<OtherMachine<'_>> {
        let (supply, request) = (self.supply(), ResourceRequest::for_job(job));
        let tried: BTreeSet<&AgentName> = failed_on(job).map(|it| it.0).chain([last]).collect();
        let awaits_absent = self.failing_ms(job, true) < OTHER_NODE_WITHIN_MS;
        let untried = supply.machines().filter(|agent| {
            !tried.contains(&agent.name)
                && supply.can_run(&request, agent)
                && self.machine_id(agent).is_some()
                && (agent.present || (awaits_absent && !self.is_temporary(&agent.name)))
        });
        if let Some(agent) = untried.min_by_key(|it| !it.is_schedulable() || it.paused) {
            return Some(OtherMachine::Agent(&agent.name));
        }
        let can_come =
            supply.recent_for(&request).is_some() || supply.autoscaler_for(&request).is_some();
        // The failures of an agent that has named no machine have no date.
        let is_undated = self.agent(last).is_some_and(|it| self.machine_id(it).is_none());
        let may_help = self.count_witnesses(job, &tried) < WITNESSES_MIN
            && self.failing_ms(job, is_undated) < OTHER_NODE_WITHIN_MS;
        (can_come && may_help).then_some(OtherMachine::Allocation)
    }

    /// Removes the failures of a job that has ended after failing on several machines: the job itself
    /// is the likely cause. Unless one of them is named, each agent is a machine, as in released logs.
    pub(super) fn clear_machines_of(&mut self, id: JobId) {
        let Some(job) = self.job(id).filter(|job| job.phase == Phase::Failed) else { return };
        let agents: Vec<AgentName> = job.avoids.keys().cloned().collect();
        let machines = &self.temporary_agents.machines;
        let running = agents.iter().filter_map(|agent| machines.of_agents.get(agent));
        let named: BTreeSet<&String> =
            machines.avoided_by(id).map(|it| &it.machine).chain(running).collect();
        let others = agents.iter().filter(|agent| {
            named.is_empty() || (self.agent(agent).is_some() && !self.is_temporary(agent))
        });
        if named.len() + others.count() < 2 {
            return;
        }
        for name in &agents {
            if let Some(agent) = self.agents.get_mut(name) {
                agent.health.clear_failures_of(id);
            }
        }
        for faults in &mut self.temporary_agents.machines.faulty {
            faults.health.clear_failures_of(id);
        }
    }
}
