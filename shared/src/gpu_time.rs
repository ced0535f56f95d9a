//! Reports of the time for which jobs had GPUs.

use serde::{Deserialize, Serialize};

use crate::Device;

/// Day in UTC, counted from 1970-01-01.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Day(pub u32);

impl Day {
    /// Length of a day in milliseconds.
    pub const MS: u64 = 24 * 3_600_000;

    /// Returns the day of a time in milliseconds since the Unix epoch.
    #[must_use]
    pub fn of(ms: u64) -> Self {
        Self(u32::try_from(ms / Self::MS).unwrap_or(u32::MAX))
    }

    /// Returns the start of the day in milliseconds since the Unix epoch.
    #[must_use]
    pub fn start_ms(self) -> u64 {
        u64::from(self.0) * Self::MS
    }
}

/// Selection of a [`UsageReport`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageFilter {
    /// First day.
    pub since: Day,
    /// Last day; `None` for today.
    pub until: Option<Day>,
    /// Only jobs of this user.
    pub user: Option<String>,
}

/// Time on GPUs within some days, with the attempts that still run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageReport {
    /// First day.
    pub since: Day,
    /// Last day.
    pub until: Day,
    /// The only user whose jobs count, if there is one.
    pub user: Option<String>,
    /// First day that is still stored, if it is after `since`.
    pub stored_since: Option<Day>,
    /// Sums, sorted by user, machine and device.
    pub rows: Vec<UsageRow>,
}

/// Time of one user on one machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageRow {
    /// Name of the user; empty for jobs without one, and `None` for servers.
    pub user: Option<String>,
    /// Name of the agent, or the common name of a workstation's agents.
    pub machine: String,
    /// Device that computed. The CPU stands in for a declared GPU.
    pub device: Device,
    /// Sum over all attempts, in milliseconds.
    pub gpu_ms: u64,
}
