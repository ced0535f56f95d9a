//! Problems of the coordinators. The one that answers judges them, and every front end shows its
//! verdict.

use std::collections::BTreeMap;
use std::fmt;

use fleetune_shared::format_duration;
use serde::{Deserialize, Serialize};

use crate::members::{MemberId, MemberView, MembersView};

/// Free space below which a coordinator stores no file and accepts no job.
pub const FREE_BYTES_MIN: u64 = 64 << 20;
/// Largest difference between two clocks that is not reported.
pub const CLOCK_DIFFERENCE_MS_MAX: u64 = 2_000;

/// Describes a difference of clocks, as in "5 min ahead of" or "3 s behind"; `None` if it is small.
#[must_use]
pub fn clock_difference(ahead_ms: i64) -> Option<String> {
    let (ms, side) = (ahead_ms.unsigned_abs(), if ahead_ms > 0 { "ahead of" } else { "behind" });
    (ms > CLOCK_DIFFERENCE_MS_MAX)
        .then(|| format!("{} {side}", format_duration((ms + 500) / 1000 * 1000)))
}

/// Cause of a problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProblemKind {
    Silent,
    Disk,
    Clock,
    /// It lacks much of the log.
    Behind,
    /// It has another protocol number.
    Version,
    /// Its log contradicts the leader's.
    Forked,
    /// A cause without a kind of its own, such as a rollback.
    Other,
    /// Its disk has little space left, but enough to work.
    Filling,
}

impl ProblemKind {
    /// Kinds that the metrics list.
    pub const ALL: &[Self] = &[
        Self::Silent,
        Self::Disk,
        Self::Clock,
        Self::Behind,
        Self::Version,
        Self::Forked,
        Self::Filling,
    ];

    /// Returns the name in JSON and metrics.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Silent => "silent",
            Self::Disk => "disk",
            Self::Clock => "clock",
            Self::Behind => "behind",
            Self::Version => "version",
            Self::Forked => "forked",
            Self::Other => "other",
            Self::Filling => "filling",
        }
    }

    /// Returns what an operator should do.
    #[must_use]
    pub fn remedy(self) -> &'static str {
        match self {
            Self::Silent => "start it, or check the network to its address",
            Self::Disk => "free space there; `fleetune coordinator du` shows what Fleetune uses",
            Self::Clock => "synchronise the clocks, for example with `timedatectl set-ntp true`",
            Self::Behind => "if its lag does not shrink, check its disk and its network",
            Self::Version => "install one version on all coordinators",
            Self::Forked => {
                "keep its data folder, which may have jobs that the others lack; \
                 see `fleetune docs high-availability#resolve-two-histories`"
            }
            Self::Other => "read its log",
            Self::Filling => {
                "free space there; `fleetune coordinator du --by-user` shows what Fleetune stores"
            }
        }
    }
}

/// Problem of one coordinator. It displays as its message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    pub kind: ProblemKind,
    /// Clause about the member, such as "its disk has only 40 MiB left".
    pub message: String,
    /// Whether the member should not lead, and is no spare.
    pub disables: bool,
}

impl Problem {
    /// Creates a problem. Control characters are removed, since the text may come from the network.
    #[must_use]
    pub fn new(kind: ProblemKind, message: &str, disables: bool) -> Self {
        Self { kind, message: message.chars().filter(|c| !c.is_control()).collect(), disables }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

/// Verdict on one coordinator. A silent one has no figures.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberHealth {
    pub disk_bytes_free: Option<u64>,
    /// Its clock minus the median of the members' clocks.
    pub clock_ahead_ms: Option<i64>,
    pub problems: Vec<Problem>,
}

/// The coordinators with their verdicts. In JSON, each member has the fields of its verdict.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "FleetJson", into = "FleetJson")]
pub struct FleetHealth {
    pub view: MembersView,
    pub verdicts: BTreeMap<MemberId, MemberHealth>,
    /// Median of the members' clocks, in milliseconds since the Unix epoch. JSON lacks it.
    pub clock_ms: u64,
}

impl FleetHealth {
    /// Returns the members, sorted by address.
    pub fn members(&self) -> impl Iterator<Item = (&MemberView, &MemberHealth)> {
        self.view.members.iter().filter_map(|it| Some((it, self.verdicts.get(&it.id)?)))
    }

    /// Returns the problems of all members.
    pub fn problems(&self) -> impl Iterator<Item = (&MemberView, &Problem)> {
        self.members().flat_map(|(member, it)| it.problems.iter().map(move |it| (member, it)))
    }

    /// Returns whether full disks leave fewer than a majority of the voters that can store files.
    #[must_use]
    pub fn is_out_of_space(&self) -> bool {
        let is_full = |voter: &&MemberView| {
            self.problems().any(|(of, it)| of.id == voter.id && it.kind == ProblemKind::Disk)
        };
        let (full, able): (Vec<_>, Vec<_>) =
            self.view.voters().filter(|it| it.reachable).partition(is_full);
        !full.is_empty() && able.len() <= self.view.voters().count() / 2
    }
}

/// Returns the verdicts before any report counts: they only name the silent members.
impl From<MembersView> for FleetHealth {
    fn from(view: MembersView) -> Self {
        let verdict = |member: &MemberView| {
            let why = member.problem.as_deref().unwrap_or("it is unreachable");
            let silence = (!member.reachable).then(|| Problem::new(ProblemKind::Silent, why, true));
            let problems = Vec::from_iter(silence);
            (member.id, MemberHealth { problems, ..MemberHealth::default() })
        };
        Self { verdicts: view.members.iter().map(verdict).collect(), view, clock_ms: 0 }
    }
}

#[derive(Serialize, Deserialize)]
struct FleetJson {
    cluster: String,
    members: Vec<MemberJson>,
    blobs_under_replicated: u64,
}

#[derive(Serialize, Deserialize)]
struct MemberJson {
    #[serde(flatten)]
    view: MemberView,
    #[serde(flatten)]
    health: MemberHealth,
}

impl From<FleetHealth> for FleetJson {
    fn from(FleetHealth { view, mut verdicts, .. }: FleetHealth) -> Self {
        let MembersView { cluster, members, blobs_under_replicated } = view;
        let judged =
            |view: MemberView| Some(MemberJson { health: verdicts.remove(&view.id)?, view });
        let members = members.into_iter().filter_map(judged).collect();
        Self { cluster, members, blobs_under_replicated }
    }
}

impl From<FleetJson> for FleetHealth {
    fn from(FleetJson { cluster, members, blobs_under_replicated }: FleetJson) -> Self {
        let split = |MemberJson { view, health }: MemberJson| ((view.id, health), view);
        let (verdicts, members) = members.into_iter().map(split).unzip();
        let view = MembersView { cluster, members, blobs_under_replicated };
        Self { view, verdicts, clock_ms: 0 }
    }
}
