//! Transitions of temporary agents, and the leader's decisions about them.
//!
//! ```text
//!   Begin ──▶ present ──Leave, AgentLost──▶ gone ──Expire──▶ only admitted ──Expire──▶ unknown
//!     ▲                                      │                     │
//!     └── next allocation, or Replace ───────┴─────────────────────┘
//! ```
//!
//! An admission outlasts its agent, because a Slurm user's key outlasts every join token.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use fleetune_shared::{AgentName, JobId, Offer};

use crate::state::agents::temporary::TemporaryChange;
use crate::state::bookings::booking::BookingEnding;
use crate::state::effect::{Outcome, done};
use crate::state::{
    AccessChange, Admission, Command, Effect, Health, Phase, Refusal, SecretHash, State,
};

/// Measured time for which a temporary agent that is gone is listed, and its GPUs count.
pub const TEMPORARY_KEPT_MS: u64 = 7 * 24 * 3_600_000;
/// Maximum number of listed temporary agents that are gone.
pub const GONE_AGENTS_MAX: usize = 64;
/// Maximum number of temporary names that stay admitted after [`TEMPORARY_KEPT_MS`].
pub const DORMANT_NAMES_MAX: usize = 256;

/// Returns the command that follows an agent's `Join`. A permanent agent has no `allocation`.
#[must_use]
pub fn after_join(state: &State, agent: &AgentName, allocation: Option<u64>) -> Option<Command> {
    let agent = agent.clone();
    let change = match allocation {
        Some(allocation) => TemporaryChange::Begin { agent, allocation },
        None if state.is_temporary(&agent) => TemporaryChange::Settle { agent },
        None => return None,
    };
    Some(Command::Temporary(change))
}

/// Returns the result of [`after_join`] for an agent that has named its machine.
#[must_use]
pub fn on_machine(command: Command, machine: String) -> Command {
    match command {
        Command::Temporary(TemporaryChange::Begin { agent, allocation }) => {
            Command::Temporary(TemporaryChange::BeginOn { agent, allocation, machine })
        }
        other => other,
    }
}

/// Returns the command that gives a temporary name to a new key, if that may take it: with the join
/// token of the old key, or with any once no name of that key was used for [`TEMPORARY_KEPT_MS`].
/// The command checks the token.
#[must_use]
pub fn replacement(
    state: &State,
    agent: &AgentName,
    key_hash: SecretHash,
    admission: Option<Admission>,
) -> Option<Command> {
    if !state.is_temporary(agent) {
        return None;
    }
    let is_dormant = |agent: &AgentName| {
        let name = state.temporary_agents.names.get(agent);
        !state.is_present(agent)
            && name.is_some_and(|it| state.age_ms(it.seen_ms) > TEMPORARY_KEPT_MS)
    };
    let may_take = match admission {
        None => !state.may_join(agent, &key_hash),
        Some(new) => {
            let old = state.access.admission_of(agent)?;
            let old_key = *state.access.key_of(agent)?;
            old_key != key_hash
                && (old.token_hash == new.token_hash
                    || state.access.agents_of(old_key).all(is_dormant))
        }
    };
    let change = TemporaryChange::Replace { agent: agent.clone(), key_hash, admission };
    may_take.then_some(Command::Temporary(change))
}

/// Returns the command that forgets the agents, names and GPUs that are due, if there are any.
#[must_use]
pub fn expiry(state: &State) -> Option<Command> {
    let temporary = &state.temporary_agents;
    let gone = temporary.names.iter().filter(|(agent, _)| !state.is_present(agent));
    let mut gone: Vec<_> =
        gone.map(|(agent, name)| (state.age_ms(name.seen_ms), name.is_reused, agent)).collect();
    // Fresh names of pods go before those that allocations reuse.
    gone.sort_by_key(|(age_ms, is_reused, _)| (Reverse(*is_reused), *age_ms));
    let (mut agents, mut names) = (BTreeSet::new(), BTreeSet::new());
    let (mut listed, mut dormant) = (0, 0);
    for (age_ms, _, agent) in gone {
        let is_old = age_ms > TEMPORARY_KEPT_MS;
        if state.agent(agent).is_some() {
            if is_old || listed == GONE_AGENTS_MAX {
                agents.insert(agent.clone());
            } else {
                listed += 1;
            }
        }
        if is_old {
            if state.access.key_of(agent).is_none() || dormant == DORMANT_NAMES_MAX {
                names.insert(agent.clone());
            } else {
                dormant += 1;
            }
        }
    }
    let gpus = temporary.gpus.iter().filter_map(|gpu| Some((gpu.agent.name.clone(), gpu.left_ms?)));
    let gpus: Vec<_> = gpus.filter(|(_, ms)| state.age_ms(*ms) > TEMPORARY_KEPT_MS).collect();
    if agents.is_empty() && names.is_empty() && gpus.is_empty() {
        return None;
    }
    Some(Command::Temporary(TemporaryChange::Expire { agents, names, gpus }))
}

impl State {
    pub(super) fn is_present(&self, agent: &AgentName) -> bool {
        self.agent(agent).is_some_and(|agent| agent.present)
    }

    pub(in crate::state) fn change_temporary(&mut self, change: TemporaryChange) -> Outcome {
        match change {
            TemporaryChange::Expect { agent } => {
                if self.agent(&agent).is_none() {
                    self.temporary_agents.names.entry(agent).or_default().seen_ms = self.clock_ms;
                }
                done(Vec::new())
            }
            TemporaryChange::Begin { agent, allocation } => {
                done(self.begin_allocation(&agent, allocation, None))
            }
            TemporaryChange::BeginOn { agent, allocation, machine } => {
                done(self.begin_allocation(&agent, allocation, Some(machine)))
            }
            TemporaryChange::Admit { agent, key_hash, admission, replaces } => {
                self.admit_temporary(agent, key_hash, admission, replaces)
            }
            TemporaryChange::Settle { agent } => {
                let has_other_gpu = self.has_other_gpu(&agent);
                self.store_faults(&agent);
                self.temporary_agents.forget(&agent);
                done(self.begin_afresh(&agent, has_other_gpu))
            }
            TemporaryChange::Leave { agent, joined_ms } => match self.agent(&agent) {
                Some(it) if it.joined_ms != joined_ms || it.allocations.jobs() > 0 => {
                    Err(Refusal::Connected(agent))
                }
                _ => self.leave(&agent, self.clock_ms),
            },
            TemporaryChange::Replace { agent, key_hash, admission } => {
                self.replace_key(&agent, key_hash, admission)
            }
            TemporaryChange::Expire { agents, names, gpus } => {
                self.expire_temporary(&agents, &names, &gpus)
            }
        }
    }

    /// Records the GPU of an agent that has just joined. A new allocation inherits only the faults of
    /// its machine.
    fn begin_allocation(
        &mut self,
        name: &AgentName,
        allocation: u64,
        machine: Option<String>,
    ) -> Vec<Effect> {
        self.end_booking_on(name, BookingEnding::Withdrawn);
        let has_other_gpu = self.has_other_gpu(name);
        let Some(agent) = self.agents.get_mut(name) else { return Vec::new() };
        let mut effects = Vec::new();
        if self.temporary_agents.join(agent, allocation, self.clock_ms) {
            self.store_faults(name);
            effects = self.begin_afresh(name, has_other_gpu);
            if let Some(machine) = &machine {
                effects.extend(self.inherit_faults(name, machine));
            }
        }
        self.temporary_agents.machines.of_agents.extend(machine.map(|it| (name.clone(), it)));
        effects
    }

    /// Returns whether an agent has another GPU than the last allocation under its name.
    fn has_other_gpu(&self, name: &AgentName) -> bool {
        let last = self.temporary_agents.gpus.iter().rfind(|gpu| gpu.agent.name == *name);
        last.zip(self.agent(name)).is_some_and(|(last, now)| last.agent.offer.gpu != now.offer.gpu)
    }

    /// Forgets what an earlier agent under this name has left behind.
    fn begin_afresh(&mut self, name: &AgentName, has_other_gpu: bool) -> Vec<Effect> {
        let now_ms = self.clock_ms;
        let Some(agent) = self.agents.get_mut(name) else { return Vec::new() };
        (agent.draining, agent.paused) = (false, false);
        agent.health = Health::default();
        let mut effects = vec![Effect::Replan];
        let avoiding = self.avoiding_jobs().filter(|job| job.avoids.contains_key(name));
        let avoiding: Vec<JobId> = avoiding.map(|job| job.id).collect();
        for id in avoiding {
            self.change(id, |job| _ = job.avoids.remove(name));
            effects.push(Effect::JobChanged(id));
        }
        if has_other_gpu {
            // They were sized for the last allocation, which ended less than a lease ago.
            let assigned = self.jobs_on(name).filter(|job| matches!(job.phase, Phase::Assigned(_)));
            for id in assigned.map(|job| job.id).collect::<Vec<_>>() {
                let why = format!("agent `{name}` has another GPU now");
                self.change(id, |job| job.mark_lost(why, now_ms));
                effects.push(Effect::JobChanged(id));
            }
        }
        effects
    }

    /// Notes when a temporary agent has left, and forgets its cache. An agent that was only cut off
    /// offers that again, and is still drained or paused.
    pub(in crate::state) fn end_allocation(&mut self, name: &AgentName) {
        if !self.is_temporary(name) {
            return;
        }
        self.temporary_agents.leave(name, self.clock_ms);
        if let Some(agent) = self.agents.get_mut(name) {
            let offer = Offer { blobs_cached: BTreeSet::new(), ..agent.offer.clone() };
            self.index.recache(name, Some(&agent.offer), &offer);
            agent.set_offer(offer);
        }
    }

    /// Ends the admissions of all agents with the old key, so that a token never has more machines
    /// than uses, and admits the new key.
    pub(super) fn replace_key(
        &mut self,
        name: &AgentName,
        key_hash: SecretHash,
        admission: Option<Admission>,
    ) -> Outcome {
        let mut access = self.access.clone();
        let mut replaced = BTreeSet::from([name.clone()]);
        if let Some(admission) = admission {
            if let Some(old) = self.access.key_of(name).filter(|old| **old != key_hash) {
                replaced.extend(self.access.agents_of(*old).cloned());
                for agent in &replaced {
                    access.release(agent, Some(&admission.token_hash));
                }
            }
            // First, so that only a valid token learns anything about the name.
            let admit = AccessChange::Admit { agent: name.clone(), key_hash, admission };
            access.apply(admit, self.clock_ms)?;
        }
        if !replaced.iter().all(|agent| self.is_temporary(agent)) {
            return Err(Refusal::NameTaken(name.clone()));
        }
        if let Some(agent) = replaced.into_iter().find(|agent| self.is_present(agent)) {
            return Err(Refusal::Connected(agent));
        }
        self.access = access;
        self.temporary_agents.leave(name, self.clock_ms);
        if let Some(agent) = self.agents.get_mut(name) {
            agent.key_hash = key_hash;
        }
        done(Vec::new())
    }

    fn expire_temporary(
        &mut self,
        agents: &BTreeSet<AgentName>,
        names: &BTreeSet<AgentName>,
        gpus: &[(AgentName, u64)],
    ) -> Outcome {
        for agent in agents.union(names) {
            if !self.is_temporary(agent) || self.is_present(agent) {
                continue;
            }
            if self.agent(agent).is_some() {
                self.remove_agent(agent, self.clock_ms)?;
            }
            if names.contains(agent) {
                self.access.release(agent, None);
                self.temporary_agents.forget(agent);
            }
        }
        self.temporary_agents.gpus.retain(|gpu| {
            !gpus.iter().any(|(agent, ms)| gpu.agent.name == *agent && gpu.left_ms == Some(*ms))
        });
        done(Vec::new())
    }
}
