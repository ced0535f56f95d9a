//! Machines of temporary agents, and the faults that ended allocations have left on them.
//!
//! The planner knows only agents. A machine's faults are therefore stored with its agents while they
//! run, and here between them. The transitions are in `state::transitions::machines`.

use std::collections::BTreeMap;

use fleetune_shared::{AgentName, JobId};
use serde::{Deserialize, Serialize};

use crate::state::Health;

/// Maximum number of machines whose faults are kept.
pub const FAULTY_MACHINES_MAX: usize = 128;

/// Faults of one machine.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(in crate::state) struct MachineFaults {
    pub(in crate::state) machine: String,
    pub(in crate::state) health: Health,
    /// Jobs that failed there, with the time until which they prefer other machines.
    pub(in crate::state) avoided_by: BTreeMap<JobId, u64>,
}

impl MachineFaults {
    /// Notes that a job avoids the machine at least until this time.
    pub(in crate::state) fn avoid(&mut self, job: JobId, until_ms: u64) {
        let known_ms = self.avoided_by.entry(job).or_default();
        *known_ms = until_ms.max(*known_ms);
    }
}

/// Machines of a fleet's temporary agents.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(in crate::state) struct TemporaryMachines {
    /// Machine of each agent that has named one, until the agent's faults are stored.
    pub(in crate::state) of_agents: BTreeMap<AgentName, String>,
    /// Stored faults, latest last.
    pub(in crate::state) faulty: Vec<MachineFaults>,
    /// Date of the first of a job's consecutive failures on these machines. Only `State::age_ms`
    /// tells its age.
    pub(in crate::state) failing_since_ms: BTreeMap<JobId, u64>,
}

impl TemporaryMachines {
    pub(in crate::state) fn is_empty(&self) -> bool {
        self.of_agents.is_empty() && self.faulty.is_empty() && self.failing_since_ms.is_empty()
    }

    /// Notes the failure of a job that has had `earlier` consecutive ones.
    pub(in crate::state) fn record_failure(
        &mut self,
        agent: &AgentName,
        job: JobId,
        earlier: u32,
        now_ms: u64,
    ) {
        if earlier == 0 {
            self.failing_since_ms.remove(&job);
        }
        if self.of_agents.contains_key(agent) {
            self.failing_since_ms.entry(job).or_insert(now_ms);
        }
    }

    /// Returns the stored faults of the machines on which a job has failed.
    pub(in crate::state) fn avoided_by(&self, job: JobId) -> impl Iterator<Item = &MachineFaults> {
        self.faulty.iter().filter(move |it| it.avoided_by.contains_key(&job))
    }

    /// Stores the faults of ended allocations. These had inherited the earlier health, so theirs
    /// replaces it.
    pub(in crate::state) fn store(&mut self, mut faults: MachineFaults) {
        if let Some(at) = self.faulty.iter().position(|it| it.machine == faults.machine) {
            for (job, until_ms) in self.faulty.remove(at).avoided_by {
                faults.avoided_by.entry(job).or_insert(until_ms);
            }
        }
        self.faulty.push(faults);
    }

    /// Forgets the jobs that `matters` refuses, machines without faults, and the oldest of too many.
    pub(in crate::state) fn prune(&mut self, matters: impl Fn(JobId, u64) -> bool) {
        self.failing_since_ms.retain(|job, _| matters(*job, 0));
        self.faulty.retain_mut(|faults| {
            faults.avoided_by.retain(|job, until_ms| matters(*job, *until_ms));
            !faults.avoided_by.is_empty() || faults.health != Health::default()
        });
        let excess = self.faulty.len().saturating_sub(FAULTY_MACHINES_MAX);
        self.faulty.drain(..excess);
    }
}
