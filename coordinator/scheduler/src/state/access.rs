//! Users, agents and join tokens of a fleet that is reachable from other machines. Secrets are
//! stored as BLAKE3 hashes.

use std::collections::{BTreeMap, BTreeSet};

use fleetune_shared::{AgentName, Role, UserName};
use serde::{Deserialize, Serialize};

use super::Refusal;

/// Time that an expired join token is remembered, to explain why it is refused.
const REMEMBERED_MS: u64 = 24 * 3600 * 1000;

/// Maximum number of agents of one workstation: eight GPUs with seven MIG instances each fit.
pub const AGENTS_PER_KEY_MAX: usize = 64;

/// BLAKE3 hash of a secret.
pub type SecretHash = [u8; 32];

/// Change of the identities.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "change", rename_all = "snake_case")]
pub enum AccessChange {
    /// Creates a user, or replaces the role and token of an existing one.
    SetUser {
        /// Name of the user.
        name: UserName,
        /// Permissions of the user.
        role: Role,
        /// Hash of the token's secret.
        token_hash: SecretHash,
    },
    /// Adds a token with which agents can join.
    AddJoinToken {
        /// Hash of the token's secret.
        token_hash: SecretHash,
        /// Number of machines that can join with it.
        uses: u32,
        /// Time after which the token is refused.
        expires_ms: u64,
    },
    /// Admits an agent with a join token.
    Enroll {
        /// Name of the agent.
        agent: AgentName,
        /// Hash of the agent's key.
        key_hash: SecretHash,
        /// Hash of the join token's secret.
        token_hash: SecretHash,
    },
    /// Revokes the token of a user.
    RevokeUser {
        /// Name of the user.
        name: UserName,
    },
    /// Revokes the admission of an agent.
    RevokeAgent {
        /// Name of the agent.
        agent: AgentName,
    },
    /// Admits an agent as [`Self::Enroll`] does, and records the admission. Certificates of an
    /// earlier admission under this name no longer count.
    Admit {
        /// Name of the agent.
        agent: AgentName,
        /// Hash of the agent's key.
        key_hash: SecretHash,
        /// The admission.
        admission: Admission,
    },
    /// Ends the join tokens that an agent has used, because its machine knows them.
    ExpireJoinTokens {
        /// Name of the agent.
        agent: AgentName,
    },
    /// Records the fleet's certificate authority.
    SetAuthority {
        /// Its fingerprint.
        fingerprint: String,
        /// Whether it replaces another one. That revokes all users, agents and join tokens.
        replaces: bool,
    },
    /// Adds a token with which one coordinator can join.
    AddMemberToken {
        /// Hash of the token's secret.
        token_hash: SecretHash,
        /// Time after which the token is refused.
        expires_ms: u64,
    },
    /// Uses the token of a coordinator. Only the same one can use it again.
    AdmitMember {
        /// Hash of the token's secret.
        token_hash: SecretHash,
        /// Id of the coordinator.
        member: u64,
    },
}

/// One admission of an agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Admission {
    /// Hash of the join token's secret.
    pub token_hash: SecretHash,
    /// Whether a renewal must name the token too, so that a copy of the key from before this
    /// admission is not enough. Agents of release 1ada988 send only their key.
    pub renews_with_token: bool,
}

/// User with a token.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct User {
    /// Permissions of the user.
    role: Role,
    token_hash: SecretHash,
}

/// Token with which agents can join.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct JoinToken {
    hash: SecretHash,
    /// Number of machines that can join with it.
    uses: u32,
    expires_ms: u64,
    used_by: BTreeSet<AgentName>,
}

impl JoinToken {
    /// Completes "the join token" for one that has no use left.
    fn spent_by(&self) -> String {
        let users: Vec<_> = self.used_by.iter().map(|agent| format!("`{agent}`")).collect();
        match users.len() {
            1..=AGENTS_PER_KEY_MAX => format!("was already used by agent {}", users.join(", ")),
            _ => "was already used as often as its --uses allow".into(),
        }
    }
}

/// Token with which one coordinator can join.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct MemberToken {
    hash: SecretHash,
    expires_ms: u64,
    used_by: Option<u64>,
}

/// Identities of a fleet.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Access {
    users: BTreeMap<UserName, User>,
    /// Admitted agents, with the hashes of their keys.
    agents: BTreeMap<AgentName, SecretHash>,
    join_tokens: Vec<JoinToken>,
    /// Admissions of agents, except those of release 1ada988.
    #[serde(default)]
    admissions: BTreeMap<AgentName, Admission>,
    /// Users who were revoked and have no new token.
    #[serde(default)]
    revoked_users: BTreeSet<UserName>,
    /// Fingerprint of the certificate authority.
    #[serde(default)]
    authority: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    member_tokens: Vec<MemberToken>,
    /// Agents whose key and admission may take further names (`transitions::siblings`).
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    sponsors: BTreeSet<AgentName>,
}

impl Access {
    /// Returns the user with this token.
    #[must_use]
    pub fn user_of(&self, token_hash: &SecretHash) -> Option<(&UserName, Role)> {
        let mut users = self.users.iter();
        let (name, user) = users.find(|(_, user)| user.token_hash == *token_hash)?;
        Some((name, user.role))
    }

    /// Returns all users.
    pub fn users(&self) -> impl Iterator<Item = (&UserName, Role)> {
        self.users.iter().map(|(name, user)| (name, user.role))
    }

    /// Returns the names of all admitted agents.
    pub fn agents(&self) -> impl Iterator<Item = &AgentName> {
        self.agents.keys()
    }

    /// Returns the hash of an admitted agent's key.
    #[must_use]
    pub fn key_of(&self, agent: &AgentName) -> Option<&SecretHash> {
        self.agents.get(agent)
    }

    /// Returns the names under which a key is admitted.
    pub(super) fn agents_of(&self, key_hash: SecretHash) -> impl Iterator<Item = &AgentName> {
        self.agents.iter().filter(move |(_, key)| **key == key_hash).map(|(agent, _)| agent)
    }

    /// Returns the admission of an agent. One that release 1ada988 admitted has none.
    #[must_use]
    pub fn admission_of(&self, agent: &AgentName) -> Option<&Admission> {
        self.admissions.get(agent)
    }

    /// Returns whether the access of a job's owner was revoked.
    #[must_use]
    pub fn is_revoked(&self, user: &str) -> bool {
        self.revoked_users.iter().any(|revoked| revoked.as_str() == user)
    }

    /// Returns the fingerprint of the certificate authority, once it is recorded.
    #[must_use]
    pub fn authority(&self) -> Option<&str> {
        self.authority.as_deref()
    }

    pub(super) fn apply(&mut self, change: AccessChange, now_ms: u64) -> Result<(), Refusal> {
        match change {
            AccessChange::SetUser { name, role, token_hash } => {
                self.revoked_users.remove(&name);
                self.users.insert(name, User { role, token_hash });
            }
            AccessChange::AddJoinToken { token_hash, uses, expires_ms } => {
                self.join_tokens.retain(|token| token.expires_ms + REMEMBERED_MS > now_ms);
                let used_by = BTreeSet::new();
                let token = JoinToken { hash: token_hash, uses, expires_ms, used_by };
                self.join_tokens.push(token);
            }
            AccessChange::Enroll { agent, key_hash, token_hash } => {
                self.enroll(agent, key_hash, &token_hash, now_ms)?;
            }
            AccessChange::RevokeUser { name } => {
                self.users.remove(&name).ok_or(Refusal::UnknownIdentity(name.to_string()))?;
                self.revoked_users.insert(name);
            }
            AccessChange::RevokeAgent { agent } => {
                self.agents.get(&agent).ok_or(Refusal::UnknownIdentity(agent.to_string()))?;
                self.forget(&agent);
            }
            AccessChange::Admit { agent, key_hash, admission } => {
                self.enroll(agent.clone(), key_hash, &admission.token_hash, now_ms)?;
                if self.admissions.get(&agent) != Some(&admission) {
                    self.sponsors.remove(&agent);
                }
                self.admissions.insert(agent, admission);
            }
            AccessChange::ExpireJoinTokens { agent } => {
                let used = self.join_tokens.iter_mut().filter(|it| it.used_by.contains(&agent));
                let token_of = |it: &AgentName| self.admissions.get(it).map(|it| it.token_hash);
                let mut ended = vec![token_of(&agent)];
                for token in used {
                    token.expires_ms = 0;
                    ended.push(Some(token.hash));
                }
                self.sponsors.retain(|sponsor| !ended.contains(&token_of(sponsor)));
            }
            AccessChange::SetAuthority { fingerprint, replaces } => {
                if replaces {
                    let mut revoked_users = std::mem::take(&mut self.revoked_users);
                    revoked_users.extend(self.users.keys().cloned());
                    *self = Self { revoked_users, ..Self::default() };
                }
                self.authority = Some(fingerprint);
            }
            AccessChange::AddMemberToken { token_hash: hash, expires_ms } => {
                self.member_tokens.retain(|token| token.expires_ms + REMEMBERED_MS > now_ms);
                self.member_tokens.push(MemberToken { hash, expires_ms, used_by: None });
            }
            AccessChange::AdmitMember { token_hash, member } => {
                self.admit_member(&token_hash, member, now_ms)?;
            }
        }
        Ok(())
    }

    /// Changes the dates at which the tokens of agents and coordinators expire.
    pub(super) fn move_expiries(&mut self, moved: impl Fn(u64) -> u64) {
        let of_agents = self.join_tokens.iter_mut().map(|token| &mut token.expires_ms);
        let of_members = self.member_tokens.iter_mut().map(|token| &mut token.expires_ms);
        of_agents.chain(of_members).for_each(|ms| *ms = moved(*ms));
    }

    fn admit_member(&mut self, hash: &SecretHash, member: u64, now_ms: u64) -> Result<(), Refusal> {
        let known = self.member_tokens.iter_mut().find(|token| token.hash == *hash);
        let token = known.ok_or(Refusal::MemberToken("is unknown"))?;
        if token.used_by.is_some_and(|other| other != member) {
            return Err(Refusal::MemberToken("was already used"));
        }
        if token.expires_ms <= now_ms {
            return Err(Refusal::MemberToken("has expired"));
        }
        token.used_by = Some(member);
        Ok(())
    }

    fn enroll(
        &mut self,
        agent: AgentName,
        key_hash: SecretHash,
        token_hash: &SecretHash,
        now_ms: u64,
    ) -> Result<(), Refusal> {
        let refused = |why: String| Err(Refusal::JoinToken(why));
        let known = self.join_tokens.iter_mut().find(|token| token.hash == *token_hash);
        let Some(token) = known else { return refused("is unknown".into()) };
        if token.used_by.contains(&agent) && self.agents.get(&agent) == Some(&key_hash) {
            // A retry, because the reply was lost.
            return Ok(());
        }
        // The agents of a workstation have one key, and count as one use together.
        let keys = || token.used_by.iter().map(|name| self.agents.get(name).ok_or(name));
        let is_spent = match keys().filter(|key| *key == Ok(&key_hash)).count() {
            0 => keys().collect::<BTreeSet<_>>().len() >= token.uses as usize,
            siblings => siblings >= AGENTS_PER_KEY_MAX,
        };
        if is_spent {
            return refused(token.spent_by());
        }
        if token.expires_ms <= now_ms {
            return refused("has expired".into());
        }
        if self.agents.get(&agent).is_some_and(|known| *known != key_hash) {
            return Err(Refusal::NameTaken(agent));
        }
        token.used_by.insert(agent.clone());
        self.agents.insert(agent, key_hash);
        Ok(())
    }

    /// Returns whether an agent's key and admission may take further names.
    pub(super) fn is_sponsor(&self, agent: &AgentName) -> bool {
        self.sponsors.contains(agent)
    }

    /// Returns whether a join token that is still recorded has admitted an agent with this key.
    pub(super) fn has_used(&self, key_hash: &SecretHash, token_hash: &SecretHash) -> bool {
        let tokens = self.join_tokens.iter().filter(|token| token.hash == *token_hash);
        tokens.flat_map(|token| &token.used_by).any(|agent| self.key_of(agent) == Some(key_hash))
    }

    /// Admits an agent as a sponsor, without checking the token.
    pub(super) fn admit_sponsor(
        &mut self,
        agent: &AgentName,
        key_hash: SecretHash,
        admission: Admission,
    ) {
        for token in self.join_tokens.iter_mut().filter(|it| it.hash == admission.token_hash) {
            token.used_by.insert(agent.clone());
        }
        self.agents.insert(agent.clone(), key_hash);
        self.admissions.insert(agent.clone(), admission);
        self.sponsors.insert(agent.clone());
    }

    /// Ends the admission of an agent, and removes its name from the join tokens. The last agent of a
    /// key gives its use back to the token `refunded`, and to no other.
    pub(super) fn release(&mut self, agent: &AgentName, refunded: Option<&SecretHash>) {
        let key = self.agents.get(agent);
        for token in &mut self.join_tokens {
            let is_sibling = |other: &AgentName| key.is_some() && self.agents.get(other) == key;
            if token.used_by.remove(agent)
                && !token.used_by.iter().any(is_sibling)
                && refunded != Some(&token.hash)
            {
                token.uses = token.uses.saturating_sub(1);
            }
        }
        self.forget(agent);
    }

    /// Ends the admission of an agent.
    pub(super) fn forget(&mut self, agent: &AgentName) {
        self.sponsors.remove(agent);
        self.admissions.remove(agent);
        self.agents.remove(agent);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: u64 = 60_000;

    fn enroll(access: &mut Access, agent: &str, key: u8, now_ms: u64) -> Result<(), Refusal> {
        let agent = agent.parse().unwrap();
        let change = AccessChange::Enroll { agent, key_hash: [key; 32], token_hash: [9; 32] };
        access.apply(change, now_ms)
    }

    #[test]
    fn a_join_token_admits_one_machine_in_time() {
        let mut access = Access::default();
        let refused = |result: Result<(), Refusal>| result.unwrap_err().to_string();
        assert!(refused(enroll(&mut access, "a", 1, 0)).contains("is unknown"));
        let add =
            AccessChange::AddJoinToken { token_hash: [9; 32], uses: 1, expires_ms: 15 * MINUTE };
        access.apply(add, 0).unwrap();
        let mut late = access.clone();
        assert!(refused(enroll(&mut late, "a", 1, 15 * MINUTE)).contains("has expired"));
        enroll(&mut access, "a", 1, MINUTE).unwrap();
        enroll(&mut access, "a", 1, 2 * MINUTE).expect("a retry");
        assert!(refused(enroll(&mut access, "b", 2, MINUTE)).contains("already used by agent `a`"));
        let mut workstation = access.clone();
        assert!(refused(enroll(&mut workstation, "late", 1, 15 * MINUTE)).contains("has expired"));
        for gpu in 1..AGENTS_PER_KEY_MAX {
            enroll(&mut workstation, &format!("a-{gpu}"), 1, MINUTE).unwrap();
        }
        assert!(refused(enroll(&mut workstation, "more", 1, MINUTE)).contains("already used"));
        assert!(refused(enroll(&mut access, "a", 2, MINUTE)).contains("already used"));
    }

    #[test]
    fn a_member_token_admits_one_coordinator_in_time_and_no_agent() {
        let mut access = Access::default();
        let token_hash = [9; 32];
        access.apply(AccessChange::AddMemberToken { token_hash, expires_ms: MINUTE }, 0).unwrap();
        assert!(enroll(&mut access, "a", 1, 0).is_err());
        let mut admit = |token_hash, member, now_ms| {
            access.apply(AccessChange::AdmitMember { token_hash, member }, now_ms)
        };
        assert_eq!(admit([8; 32], 1, 0), Err(Refusal::MemberToken("is unknown")));
        assert_eq!((admit(token_hash, 1, 0), admit(token_hash, 1, 1)), (Ok(()), Ok(())));
        assert_eq!(admit(token_hash, 2, 2), Err(Refusal::MemberToken("was already used")));
        assert_eq!(admit(token_hash, 1, MINUTE), Err(Refusal::MemberToken("has expired")));
    }

    #[test]
    fn a_user_is_found_by_the_latest_token_until_it_is_revoked() {
        let mut access = Access::default();
        let name: UserName = "ann".parse().unwrap();
        let set = |role, hash| AccessChange::SetUser {
            name: "ann".parse().unwrap(),
            role,
            token_hash: [hash; 32],
        };
        access.apply(set(Role::Viewer, 1), 0).unwrap();
        access.apply(set(Role::Admin, 2), 0).unwrap();
        assert_eq!(access.user_of(&[1; 32]), None);
        assert_eq!(access.user_of(&[2; 32]), Some((&name, Role::Admin)));
        access.apply(AccessChange::RevokeUser { name: name.clone() }, 0).unwrap();
        assert_eq!(access.user_of(&[2; 32]), None);
        assert!(access.apply(AccessChange::RevokeUser { name }, 0).is_err());
    }
}
