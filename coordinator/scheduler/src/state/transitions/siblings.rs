//! Siblings: temporary agents with one key, such as the Slurm allocations of a home folder.
//!
//! A key that is admitted as `slurm-ann-1` may take the free name `slurm-ann-2` at any later time,
//! if it shows the token of that admission. Its names are therefore revoked together.

use fleetune_shared::AgentName;

use crate::state::agents::temporary::{TemporaryChange, TemporaryLookups};
use crate::state::effect::{Outcome, done};
use crate::state::log::operation::Operation;
use crate::state::{Admission, Refusal, SecretHash, State};

/// Maximum number of names that a key gets as siblings.
const SIBLINGS_MAX: usize = 1_000;

/// Returns a name without the numbers of its allocation and its GPU.
fn stem(agent: &AgentName) -> &str {
    let mut name = agent.as_str();
    while let Some((start, number)) = name.rsplit_once('-')
        && number.parse::<u32>().is_ok()
    {
        name = start;
    }
    name
}

/// Returns the operation that admits a temporary agent, if it has a sibling. The operation checks
/// that the name is free.
#[must_use]
pub fn sibling_admission(
    state: &State,
    agent: &AgentName,
    key_hash: SecretHash,
    admission: Admission,
) -> Option<Operation> {
    let may_join = state.siblings(key_hash, admission).any(|it| stem(it) == stem(agent))
        && state.access.agents_of(key_hash).count() < SIBLINGS_MAX;
    let change = TemporaryChange::AdmitSibling { agent: agent.clone(), key_hash, admission };
    may_join.then_some(Operation::Temporary(change))
}

/// Returns the key of an agent if all its names are revoked together, because one is temporary.
#[must_use]
pub fn key_of_siblings(state: &State, agent: &AgentName) -> Option<SecretHash> {
    let key_hash = *state.access.key_of(agent)?;
    state.access.agents_of(key_hash).any(|name| state.is_temporary(name)).then_some(key_hash)
}

impl State {
    /// Returns the temporary names with this key and admission.
    fn siblings(
        &self,
        key_hash: SecretHash,
        admission: Admission,
    ) -> impl Iterator<Item = &AgentName> {
        self.access.agents_of(key_hash).filter(move |agent| {
            self.is_temporary(agent) && self.access.admission_of(agent) == Some(&admission)
        })
    }

    pub(super) fn admit_sibling(
        &mut self,
        agent: AgentName,
        key_hash: SecretHash,
        admission: Admission,
    ) -> Outcome {
        if self.siblings(key_hash, admission).next().is_none() {
            return Err(Refusal::JoinToken("was revoked".into()));
        }
        let is_free = match self.access.key_of(&agent) {
            Some(known) => *known == key_hash && self.is_temporary(&agent),
            None => self.agent(&agent).is_none_or(|it| !it.present && self.is_temporary(&agent)),
        };
        if !is_free {
            return Err(Refusal::NameTaken(agent));
        }
        self.access.admit(agent.clone(), key_hash, admission);
        self.temporary_agents.names.entry(agent).or_default().seen_ms = self.clock_ms;
        done(Vec::new())
    }
}
