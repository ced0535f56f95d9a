//! Members of a cluster. They change by entries of the log, one member at a time.

use std::collections::{BTreeMap, BTreeSet};

use fleetune_proto::members::MemberId;
use protobuf::Message as _;
use raft::prelude::{ConfChange, ConfChangeType, ConfState, Entry, EntryType};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::machine::MachineError;

/// Maximum number of members. Each has a link to every other, and a copy of every blob.
pub const MEMBERS_MAX: usize = 9;

/// Properties of a member's process. Stored ones may have further keys, which mean nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Profile {
    /// URL at which the others reach it; empty until a second member joins.
    pub(crate) address: String,
    pub(crate) version: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Member {
    pub(crate) profile: Profile,
    /// `false` for a learner.
    pub(crate) is_voter: bool,
}

/// Members by their ids. A node that has joined knows none until it gets a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Members {
    members: BTreeMap<u64, Member>,
    /// Former members. Their ids are never used again.
    removed: BTreeSet<u64>,
    /// First member, which may have been removed since.
    founder: u64,
}

/// Content of a log entry that changes the members. Repeating one changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "change", rename_all = "snake_case", deny_unknown_fields)]
pub(crate) enum MemberChange {
    AddLearner { id: u64, profile: Profile },
    Promote { id: u64 },
    Update { id: u64, profile: Profile },
    Remove { id: u64 },
}

impl std::fmt::Display for MemberChange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (Self::AddLearner { id, .. }
        | Self::Promote { id }
        | Self::Update { id, .. }
        | Self::Remove { id }) = self;
        write!(f, "coordinator {} ", MemberId(*id))?;
        match self {
            Self::AddLearner { profile, .. } => write!(f, "at {} is a learner", profile.address),
            Self::Promote { .. } => write!(f, "is a voter"),
            Self::Update { profile, .. } if profile.address.is_empty() => {
                write!(f, "runs version {}", profile.version)
            }
            Self::Update { profile: Profile { address, version, .. }, .. } => {
                write!(f, "runs version {version} at `{address}`")
            }
            Self::Remove { .. } => write!(f, "is removed"),
        }
    }
}

impl MemberChange {
    /// Encodes the change as the context of a `ConfChange`. Raft's own step follows from it when
    /// it is applied.
    pub(super) fn to_entry(&self) -> raft::Result<Entry> {
        let context = serde_json::to_vec(self).map_err(std::io::Error::from)?.into();
        let data = ConfChange { context, ..ConfChange::default() }.write_to_bytes()?.into();
        Ok(Entry { entry_type: EntryType::EntryConfChange, data, ..Entry::default() })
    }

    pub(super) fn of(entry: &Entry) -> Result<Self, MachineError> {
        let change = ConfChange::parse_from_bytes(&entry.data);
        Ok(serde_json::from_slice(&change.map_err(|it| MachineError(it.to_string()))?.context)?)
    }
}

/// Reason why a [`MemberChange`] changed nothing.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub(crate) enum MemberRefusal {
    #[error("no coordinator has the id {}; `fleetune coordinator members` lists them", MemberId(*.0))]
    Unknown(u64),
    #[error("coordinator {} was removed; it can join again with an empty data folder", MemberId(*.0))]
    Removed(u64),
    #[error("the only voter cannot be removed; add another coordinator first")]
    LastVoter,
    #[error("a fleet has at most {MEMBERS_MAX} coordinators; remove one first")]
    TooMany,
}

impl Members {
    /// Returns a cluster of one voter.
    pub(crate) fn founded_by(id: u64, profile: Profile) -> Self {
        let members = BTreeMap::from([(id, Member { profile, is_voter: true })]);
        Self { members, removed: BTreeSet::new(), founder: id }
    }

    /// Returns the cluster in which `id` is the only voter, and all others are removed.
    pub(crate) fn reduced_to(&self, id: u64) -> Option<Self> {
        let member = Member { is_voter: true, ..self.get(id)?.clone() };
        let others = self.members.keys().filter(|other| **other != id);
        let removed = self.removed.iter().chain(others).copied().collect();
        Some(Self { members: BTreeMap::from([(id, member)]), removed, founder: self.founder })
    }

    pub(crate) fn get(&self, id: u64) -> Option<&Member> {
        self.members.get(&id)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, &Member)> {
        self.members.iter().map(|(id, member)| (*id, member))
    }

    pub(crate) fn voters(&self) -> impl Iterator<Item = u64> {
        self.iter().filter(|(_, member)| member.is_voter).map(|(id, _)| id)
    }

    /// Returns whether `id` is the only member.
    pub(crate) fn is_alone(&self, id: u64) -> bool {
        self.members.keys().eq([&id])
    }

    /// Returns whether `id` has founded the cluster and no other has ever joined.
    pub(crate) fn was_always_alone(&self, id: u64) -> bool {
        self.is_alone(id) && self.removed.is_empty()
    }

    pub(crate) fn was_removed(&self, id: u64) -> bool {
        self.removed.contains(&id)
    }

    pub(crate) fn founder(&self) -> u64 {
        self.founder
    }

    /// Returns those of the changes that would have an effect, or the first refusal.
    pub(crate) fn effective(
        &self,
        changes: impl Iterator<Item = MemberChange>,
    ) -> Result<Vec<MemberChange>, MemberRefusal> {
        let (mut members, mut effective) = (self.clone(), Vec::new());
        for change in changes {
            let before = members.clone();
            members.apply(change.clone())?;
            effective.extend((members != before).then_some(change));
        }
        Ok(effective)
    }

    pub(super) fn conf_state(&self) -> ConfState {
        let learners = self.iter().filter(|(_, member)| !member.is_voter).map(|(id, _)| id);
        ConfState::from((self.voters(), learners))
    }

    /// Applies a change. Returns the step that raft must take, if there is one.
    pub(super) fn apply(
        &mut self,
        change: MemberChange,
    ) -> Result<Option<ConfChange>, MemberRefusal> {
        let step = |change_type, node_id| {
            Ok(Some(ConfChange { change_type, node_id, ..ConfChange::default() }))
        };
        match change {
            MemberChange::AddLearner { id, .. } if self.members.contains_key(&id) => Ok(None),
            MemberChange::AddLearner { id, .. } if self.was_removed(id) => {
                Err(MemberRefusal::Removed(id))
            }
            MemberChange::AddLearner { id, profile } => {
                if self.members.len() >= MEMBERS_MAX {
                    return Err(MemberRefusal::TooMany);
                }
                self.members.insert(id, Member { profile, is_voter: false });
                step(ConfChangeType::AddLearnerNode, id)
            }
            MemberChange::Promote { id } => {
                let was_voter = std::mem::replace(&mut self.get_mut(id)?.is_voter, true);
                if was_voter { Ok(None) } else { step(ConfChangeType::AddNode, id) }
            }
            MemberChange::Update { id, profile } => {
                self.get_mut(id)?.profile = profile;
                Ok(None)
            }
            MemberChange::Remove { id } if self.was_removed(id) => Ok(None),
            MemberChange::Remove { id } if self.voters().eq([id]) => Err(MemberRefusal::LastVoter),
            MemberChange::Remove { id } => {
                self.members.remove(&id).ok_or(MemberRefusal::Unknown(id))?;
                self.removed.insert(id);
                step(ConfChangeType::RemoveNode, id)
            }
        }
    }

    fn get_mut(&mut self, id: u64) -> Result<&mut Member, MemberRefusal> {
        self.members.get_mut(&id).ok_or(MemberRefusal::Unknown(id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_update_names_only_a_known_address() {
        for (address, end) in [("", "version 1.2.3"), ("http://a", "version 1.2.3 at `http://a`")] {
            let profile = Profile { address: address.into(), version: "1.2.3".into() };
            let text = MemberChange::Update { id: 1, profile }.to_string();
            assert!(text.ends_with(end), "{text}");
        }
    }

    #[test]
    fn changes_can_be_repeated_and_an_id_is_used_once() {
        let mut members = Members::founded_by(1, Profile::default());
        let add = MemberChange::AddLearner { id: 2, profile: Profile::default() };
        for change in [add.clone(), MemberChange::Promote { id: 2 }, MemberChange::Remove { id: 1 }]
        {
            assert!(members.apply(change.clone()).unwrap().is_some());
            assert_eq!(members.apply(change), Ok(None));
        }
        assert_eq!(members.apply(add), Ok(None), "a late retry does not demote a voter");
        assert_eq!(members.conf_state(), ConfState::from((vec![2], vec![])));
        let again = MemberChange::AddLearner { id: 1, profile: Profile::default() };
        assert_eq!(members.apply(again), Err(MemberRefusal::Removed(1)));
        assert_eq!(members.apply(MemberChange::Remove { id: 2 }), Err(MemberRefusal::LastVoter));
        assert_eq!(members.apply(MemberChange::Promote { id: 7 }), Err(MemberRefusal::Unknown(7)));
    }

    #[test]
    fn no_member_joins_beyond_the_limit() {
        let mut members = Members::founded_by(1, Profile::default());
        let mut add =
            |id| members.apply(MemberChange::AddLearner { id, profile: Profile::default() });
        assert!((2..=9).all(|id| add(id).is_ok()));
        assert_eq!(add(10), Err(MemberRefusal::TooMany));
    }

    #[test]
    fn a_stored_change_with_a_level_is_read() {
        let stored =
            r#"{"change":"update","id":1,"profile":{"address":"","version":"0.8.0","level":6}}"#;
        let profile = Profile { address: String::new(), version: "0.8.0".into() };
        let read: MemberChange = serde_json::from_str(stored).unwrap();
        assert_eq!(read, MemberChange::Update { id: 1, profile });
    }
}
