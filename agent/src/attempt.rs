//! Identifier of an attempt.

use std::fmt;
use std::str::FromStr;

use fleetune_shared::{Attempt, JobId};

/// Number of a job and of its attempt. The attempt number is also the fencing token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct AttemptId {
    pub(crate) job: JobId,
    pub(crate) attempt: Attempt,
}

impl AttemptId {
    pub(crate) fn from_proto(job: u64, attempt: u32) -> Self {
        Self { job: JobId(job), attempt: Attempt(attempt) }
    }
}

/// Formats the identifier as the name of the attempt's folder: `7-2` is the second attempt of job
/// 7.
impl fmt::Display for AttemptId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.job, self.attempt)
    }
}

impl FromStr for AttemptId {
    type Err = ();
    fn from_str(text: &str) -> Result<Self, ()> {
        let (job, attempt) = text.split_once('-').ok_or(())?;
        let id = Self::from_proto(job.parse().map_err(drop)?, attempt.parse().map_err(drop)?);
        // Rejects `+7-02`, which is not the name of any attempt's folder.
        if id.to_string() == text { Ok(id) } else { Err(()) }
    }
}
