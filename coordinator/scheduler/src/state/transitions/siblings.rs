//! Siblings: temporary agents with one key, such as the Slurm allocations of a home folder.
//!
//! A temporary agent whose key spends a use of a join token becomes a *sponsor*. With that key and
//! token, the sponsor `slurm-ann-1` admits the free name `slurm-ann-2` at any later time, which is a
//! sponsor too. The right ends when the token is revoked, or with the last of these names.

use fleetune_shared::AgentName;

use super::temporary::replacement;
use crate::state::agents::temporary::TemporaryChange;
use crate::state::effect::Outcome;
use crate::state::{AccessChange, Admission, Command, Refusal, SecretHash, State};

/// Maximum number of names that a key gets as siblings.
pub const SIBLINGS_MAX: usize = 1_000;

/// Returns a name without its last number, if it ends in one. Other numbers may be part of a login.
fn stem(agent: &AgentName) -> Option<&str> {
    let (stem, number) = agent.as_str().rsplit_once('-')?;
    number.parse::<u32>().is_ok().then_some(stem)
}

/// Returns the command that admits a temporary agent; `None` if its key has too many names. The
/// command checks the token and the name.
#[must_use]
pub fn temporary_admission(
    state: &State,
    agent: &AgentName,
    key_hash: SecretHash,
    admission: Admission,
) -> Option<Command> {
    let replaces = replacement(state, agent, key_hash, Some(admission)).is_some();
    let change = TemporaryChange::Admit { agent: agent.clone(), key_hash, admission, replaces };
    let has_room = state.access.agents_of(key_hash).count() < SIBLINGS_MAX;
    has_room.then_some(Command::Temporary(change))
}

/// Returns the key of an agent if all its names are revoked together, because one is temporary or
/// was admitted as such.
#[must_use]
pub fn key_of_siblings(state: &State, agent: &AgentName) -> Option<SecretHash> {
    let key_hash = *state.access.key_of(agent)?;
    let mut names = state.access.agents_of(key_hash);
    names.any(|it| state.is_temporary(it) || state.access.is_sponsor(it)).then_some(key_hash)
}

impl State {
    fn has_sponsor(&self, agent: &AgentName, key_hash: SecretHash, admission: Admission) -> bool {
        stem(agent).is_some()
            && self.access.agents_of(key_hash).any(|other| {
                self.access.is_sponsor(other)
                    && self.access.admission_of(other) == Some(&admission)
                    && stem(other) == stem(agent)
            })
    }

    /// Returns whether an admission spends a use of its token, or takes over that of a sponsor.
    fn spends_use(&self, agent: &AgentName, key_hash: SecretHash, admission: Admission) -> bool {
        let is_new = |key: &SecretHash| !self.access.has_used(key, &admission.token_hash);
        is_new(&key_hash)
            && (self.access.is_sponsor(agent) || self.access.key_of(agent).is_none_or(is_new))
    }

    fn is_free_for(&self, agent: &AgentName, key_hash: SecretHash) -> bool {
        match self.access.key_of(agent) {
            Some(known) => *known == key_hash && self.is_temporary(agent),
            None => self.agent(agent).is_none_or(|it| !it.present && self.is_temporary(agent)),
        }
    }

    pub(super) fn admit_temporary(
        &mut self,
        agent: AgentName,
        key_hash: SecretHash,
        admission: Admission,
        replaces: bool,
    ) -> Outcome {
        let has_sponsor = self.has_sponsor(&agent, key_hash, admission);
        let is_sponsor = has_sponsor || self.spends_use(&agent, key_hash, admission);
        if replaces {
            self.replace_key(&agent, key_hash, Some(admission))?;
        } else if !has_sponsor || !self.is_free_for(&agent, key_hash) {
            let admit = AccessChange::Admit { agent: agent.clone(), key_hash, admission };
            let now_ms = self.clock_ms;
            self.access.apply(admit, now_ms).map_err(|refusal| {
                if has_sponsor { Refusal::NameTaken(agent.clone()) } else { refusal }
            })?;
        }
        if is_sponsor {
            self.access.admit_sponsor(&agent, key_hash, admission);
        }
        self.change_temporary(TemporaryChange::Expect { agent })
    }
}
