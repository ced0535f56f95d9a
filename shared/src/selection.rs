//! Selection of jobs to remove, and the result of a removal.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::view::JobPhase;
use crate::{ByteSize, JobId};

/// Filter for jobs. A job must match all criteria that are set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct JobSelection {
    /// Job ids; empty for any job.
    pub jobs: BTreeSet<JobId>,
    /// Sweep of the jobs.
    pub sweep: Option<String>,
    /// Phases; empty for any phase.
    pub phases: BTreeSet<JobPhase>,
    /// Owner of the jobs.
    pub user: Option<String>,
    /// Latest end time (exclusive), in milliseconds since the Unix epoch.
    pub ended_before_ms: Option<u64>,
}

/// Removed jobs, or jobs that a dry run would remove.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Removal {
    /// Ids of the jobs.
    pub jobs: BTreeSet<JobId>,
    /// Size of the stored files that no other job uses.
    pub bytes_freed: ByteSize,
}

/// Formats jobs as the command line accepts them: `3-5 8`.
#[must_use]
pub fn job_ranges<'a>(jobs: impl IntoIterator<Item = &'a JobId>) -> String {
    let mut ranges: Vec<(u64, u64)> = Vec::new();
    for JobId(id) in jobs {
        match ranges.last_mut() {
            Some((_, last)) if *last + 1 == *id => *last = *id,
            _ => ranges.push((*id, *id)),
        }
    }
    let range = |(from, to): &(u64, u64)| {
        if from == to { from.to_string() } else { format!("{from}-{to}") }
    };
    ranges.iter().map(range).collect::<Vec<_>>().join(" ")
}
