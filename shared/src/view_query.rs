//! Queries for sweeps, pipelines and the last job, and their replies.
//!
//! A *group* is a sweep or a pipeline: work that is submitted at once, under a name.

use fleetune_spec::job_kind::JobKind;
use serde::{Deserialize, Serialize};

/// Kind of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GroupKind {
    /// A sweep.
    Sweep,
    /// A pipeline.
    Pipeline,
}

impl GroupKind {
    /// Returns the word for users, which is also its command.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Sweep => "sweep",
            Self::Pipeline => "pipeline",
        }
    }
}

/// Place of a group in lists: the time of its submission, and its name. The greatest comes first.
pub type GroupPosition = (u64, String);

/// Part of a list of groups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GroupFilter {
    /// Only groups that have not ended.
    pub unfinished: bool,
    /// Only older groups: [`GroupPage::next`] of the previous page.
    pub after: Option<GroupPosition>,
    /// Maximum number of groups. The coordinator may send fewer on a page.
    pub limit: Option<u32>,
}

/// Page of a list of groups, newest first.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct GroupPage<T> {
    /// Groups on the page.
    pub groups: Vec<T>,
    /// Number of groups that match the filter, on all pages.
    pub total: u64,
    /// Position after which the next page begins; `None` on the last page.
    pub next: Option<GroupPosition>,
}

impl<T> GroupPage<T> {
    /// Converts each group.
    pub fn map<U>(self, convert: impl FnMut(T) -> U) -> GroupPage<U> {
        let groups = self.groups.into_iter().map(convert).collect();
        GroupPage { groups, total: self.total, next: self.next }
    }
}

/// Whether the view of a sweep has the importances of its keys, which are slow to compute.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Importances {
    /// It has them.
    Computed,
    /// It may lack them.
    Omitted,
}

/// Request for a sweep.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SweepQuery {
    /// Exact name.
    pub name: String,
    /// Whether the reply needs them.
    pub importances: Importances,
}

/// Request for a pipeline.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PipelineQuery {
    /// Exact name.
    pub name: String,
}

/// Request for the group that a user means.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NameQuery {
    /// Kind of the group.
    pub kind: GroupKind,
    /// Name of a group, or else `last` for the caller's newest.
    pub name: String,
    /// Name of the caller, for a coordinator that does not identify callers.
    pub user: Option<String>,
}

/// Group that a [`NameQuery`] means.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundName {
    /// Name under which it is stored.
    pub name: String,
    /// Name that means the group which was submitted before it under the same name.
    pub earlier: Option<String>,
}

impl FoundName {
    /// End of a name that means the group which is stored under the rest of it.
    pub const FIRST: &str = ":first";

    /// Returns the name that means the group which is `stored` under a name. `meant` is the group that
    /// the stored name alone means.
    #[must_use]
    pub fn lasting(stored: &str, meant: Option<&str>) -> String {
        let end = if meant.is_none_or(|it| it == stored) { "" } else { Self::FIRST };
        format!("{stored}{end}")
    }
}

/// Request for the caller's last job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastQuery {
    /// Jobs that count.
    pub among: Candidates,
}

/// Jobs that can be the last one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Candidates {
    /// Jobs of any kind.
    All,
    /// Jobs that train.
    Trainings,
    /// Jobs that make a model or an adapter.
    Models,
    /// Jobs that generate rows.
    Generations,
}

impl Candidates {
    /// Returns whether jobs of a kind are among them.
    #[must_use]
    pub fn include(self, kind: JobKind) -> bool {
        match self {
            Self::All => true,
            Self::Trainings => kind.trains(),
            Self::Models => kind.makes_weights(),
            Self::Generations => kind.makes_rows(),
        }
    }
}
