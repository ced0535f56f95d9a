//! Coordinators of a fleet, as users see them.

use serde::{Deserialize, Deserializer, Serialize, de};

/// Header of gRPC replies with the URLs of all coordinators, separated by commas, the leader's
/// first. A single coordinator sends none.
pub const MEMBERS_HEADER: &str = "fleetune-members";

/// Id of a coordinator, shown as 16 hexadecimal digits. An emptied data folder gets a new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MemberId(pub u64);

impl std::fmt::Display for MemberId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl std::str::FromStr for MemberId {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        u64::from_str_radix(text, 16).map(Self)
    }
}

/// Serialises as text, because JavaScript rounds large numbers.
impl Serialize for MemberId {
    fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for MemberId {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        String::deserialize(from)?.parse().map_err(de::Error::custom)
    }
}

/// Role of a coordinator in raft.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MemberRole {
    Leader,
    /// A voter that does not lead.
    Follower,
    /// A member that copies the log and the blobs, and does not vote yet.
    Learner,
}

impl MemberRole {
    /// Returns the name shown to users.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Learner => "learner",
        }
    }
}

/// One coordinator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberView {
    pub id: MemberId,
    /// URL; empty for a single coordinator that listens on all networks.
    pub address: String,
    pub version: String,
    pub role: MemberRole,
    /// Whether the coordinator that answered has a link to it.
    pub reachable: bool,
    /// Log entries that it has not applied; `None` if it is unreachable.
    pub lag: Option<u64>,
    /// Needed blobs that it lacks; `None` if that is not known.
    pub blobs_missing: Option<u64>,
    /// Reason why it is unreachable, or cannot work; [`crate::health`] has all its problems.
    pub problem: Option<String>,
}

impl MemberView {
    /// Returns its host and port for a message, or its id if it has no address.
    #[must_use]
    pub fn name(&self) -> String {
        self.address.split_once("://").map_or_else(|| self.id.to_string(), |(_, it)| it.into())
    }
}

/// All coordinators of a fleet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct MembersView {
    /// Id of the cluster.
    pub cluster: String,
    /// Members, sorted by address.
    pub members: Vec<MemberView>,
    /// Needed blobs that fewer than a majority of the voters have.
    pub blobs_under_replicated: u64,
}

impl MembersView {
    /// Returns the leader; `None` without a majority, and during an election.
    #[must_use]
    pub fn leader(&self) -> Option<&MemberView> {
        self.members.iter().find(|member| member.role == MemberRole::Leader)
    }

    /// Returns the members that vote.
    pub fn voters(&self) -> impl Iterator<Item = &MemberView> {
        self.members.iter().filter(|member| member.role != MemberRole::Learner)
    }

    /// Returns how many more voters can fail before the fleet stops; `None` without a majority.
    /// A voter that cannot work counts as failed.
    #[must_use]
    pub fn failures_tolerated(&self) -> Option<usize> {
        let reachable = self.voters().filter(|member| member.reachable).count();
        let disabled = self.voters().filter(|it| it.reachable && it.problem.is_some()).count();
        Some(reachable.checked_sub(self.voters().count() / 2 + 1)?.saturating_sub(disabled))
    }

    /// Returns the reachable follower that is best prepared to lead.
    #[must_use]
    pub fn successor(&self) -> Option<&MemberView> {
        let is_fit = |it: &&MemberView| it.role == MemberRole::Follower && it.problem.is_none();
        let need = |it: &&MemberView| (it.blobs_missing.unwrap_or(u64::MAX), it.lag);
        self.members.iter().filter(|it| it.reachable).filter(is_fit).min_by_key(need)
    }
}
