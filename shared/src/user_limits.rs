//! Limits that an admin sets for users, and their effect on one job.

use std::collections::BTreeSet;
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{UserName, format_duration};

/// Limits of one user, or the default of all. A missing one is not set. The maximum of its type
/// exempts a user from the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// Highest priority of a job, at least 0.
    pub priority_max: Option<i32>,
    /// Number of jobs on GPUs at a time.
    pub gpus_max: Option<u32>,
    /// Time on GPUs of one job over all its attempts, in milliseconds.
    pub job_ms_max: Option<u64>,
}

impl Limits {
    /// Returns the limits that hold for a user who has these as own limits.
    #[must_use]
    pub fn in_force(self, default: Self) -> Self {
        let Self { priority_max, gpus_max, job_ms_max } = self.or(default);
        Self {
            priority_max: priority_max.filter(|max| *max < i32::MAX),
            gpus_max: gpus_max.filter(|max| *max < u32::MAX),
            job_ms_max: job_ms_max.filter(|max| *max < u64::MAX),
        }
    }

    /// Returns whether no limit is set.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    fn or(self, other: Self) -> Self {
        Self {
            priority_max: self.priority_max.or(other.priority_max),
            gpus_max: self.gpus_max.or(other.gpus_max),
            job_ms_max: self.job_ms_max.or(other.job_ms_max),
        }
    }
}

/// Name of a field of [`Limits`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LimitKind {
    /// [`Limits::priority_max`].
    Priority,
    /// [`Limits::gpus_max`].
    Gpus,
    /// [`Limits::job_ms_max`].
    Time,
}

/// Change of limits. Those that it does not name stay.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LimitsChange {
    /// User whose own limits change; `None` for the default.
    pub user: Option<UserName>,
    /// New values.
    pub set: Limits,
    /// Limits to remove.
    pub clear: BTreeSet<LimitKind>,
}

impl LimitsChange {
    /// Returns `before` with the change.
    #[must_use]
    pub fn applied_to(&self, before: Limits) -> Limits {
        let stays = |kind| !self.clear.contains(&kind);
        self.set.or(Limits {
            priority_max: before.priority_max.filter(|_| stays(LimitKind::Priority)),
            gpus_max: before.gpus_max.filter(|_| stays(LimitKind::Gpus)),
            job_ms_max: before.job_ms_max.filter(|_| stays(LimitKind::Time)),
        })
    }
}

/// Limits of a fleet, as far as the caller may see them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LimitsView {
    /// Limits of every user who has no own.
    pub default: Limits,
    /// Users with own limits or with jobs on GPUs, sorted by name.
    pub users: Vec<UserLimits>,
}

impl LimitsView {
    /// Returns the row of a user, also of one who is not listed.
    #[must_use]
    pub fn of(&self, user: &str) -> UserLimits {
        let listed = self.users.iter().find(|row| row.user == user).cloned();
        listed.unwrap_or_else(|| UserLimits { user: user.into(), ..UserLimits::default() })
    }

    /// Returns the limits in force for a user.
    #[must_use]
    pub fn in_force(&self, user: &str) -> Limits {
        self.of(user).own.in_force(self.default)
    }
}

/// Own limits of a user, and the GPUs that count towards them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserLimits {
    /// Name; empty for jobs without a user.
    pub user: String,
    /// Limits that override the default.
    pub own: Limits,
    /// Number of the user's jobs on GPUs.
    pub gpus_in_use: u32,
}

/// Limit that concerns a job, with its numbers.
///
/// `limit`: `priority`, `gpus` or `time`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "limit", rename_all = "snake_case")]
pub enum JobLimit {
    /// The job asks for a higher priority than its user may have.
    Priority {
        /// For `priority`, the priority that the job asks for.
        requested: i32,
        /// The highest priority, or number of GPUs, that its user may have.
        max: i32,
    },
    /// The job's user has a limit of GPUs.
    Gpus {
        /// For `gpus`, the number of the user's jobs on GPUs.
        in_use: u32,
        /// Highest number.
        max: u32,
    },
    /// The job's time on GPUs is limited. All times are sums over its attempts, in milliseconds.
    Time {
        /// For `time`, the duration so far.
        used_ms: u64,
        /// Forecast of the whole duration, if there is one.
        expected_ms: Option<u64>,
        /// Duration at which the job is stopped.
        max_ms: u64,
    },
}

impl JobLimit {
    /// Returns whether the job is expected to reach its time limit before its end.
    #[must_use]
    pub fn ends_job_early(&self) -> bool {
        matches!(self, Self::Time { expected_ms: Some(ms), max_ms, .. } if ms > max_ms)
    }
}

impl fmt::Display for JobLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Priority { requested, max } => {
                write!(f, "priority {requested} is above its user's limit of {max}")
            }
            Self::Gpus { in_use, max } => {
                let gpus = if max == 1 { "GPU" } else { "GPUs" };
                write!(f, "its user may have {max} {gpus} at a time, and has {in_use}")
            }
            Self::Time { used_ms, expected_ms, max_ms } => {
                let [used, max] = [used_ms, max_ms].map(format_duration);
                write!(
                    f,
                    "the job is stopped at its user's limit of {max} on GPUs, and has used {used}"
                )?;
                match expected_ms.map(format_duration) {
                    Some(expected) => write!(f, "; it is expected to need {expected} in all"),
                    None => Ok(()),
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEFAULT: Limits =
        Limits { priority_max: Some(5), gpus_max: Some(2), job_ms_max: Some(9) };

    #[test]
    fn each_own_limit_overrides_the_default() {
        let own = Limits { priority_max: Some(7), gpus_max: Some(u32::MAX), job_ms_max: None };
        let expected = Limits { priority_max: Some(7), gpus_max: None, job_ms_max: Some(9) };
        assert_eq!(own.in_force(DEFAULT), expected);
    }

    #[test]
    fn a_change_keeps_the_limits_that_it_does_not_name() {
        let set = Limits { gpus_max: Some(0), ..Limits::default() };
        let change = LimitsChange { user: None, set, clear: [LimitKind::Time].into() };
        let expected = Limits { priority_max: Some(5), gpus_max: Some(0), job_ms_max: None };
        assert_eq!(change.applied_to(DEFAULT), expected);
    }
}
