//! Metadata of the session of a temporary agent, which the closed messages cannot hold.
//!
//! ```text
//!   agent                                   coordinator
//!     │ Session, with its allocation ─────────▶│
//!     │ ends its stream when it is idle ──────▶│  the log orders this among the assignments
//!     │◀────────── status with a Departure     │  also unasked, for a drained agent without jobs
//! ```

use tonic::Status;
use tonic::metadata::{MetadataMap, MetadataValue};

const ALLOCATION: &str = "fleetune-allocation";
const DEPARTURE: &str = "fleetune-departure";

/// Marks a session or an admission as that of a temporary agent. Each of its processes has another
/// `allocation`.
pub fn set_allocation(metadata: &mut MetadataMap, allocation: u64) {
    metadata.insert(ALLOCATION, allocation.into());
}

/// Returns the allocation of a session; `None` for a permanent agent.
///
/// # Errors
/// It is no number.
pub fn allocation_of(metadata: &MetadataMap) -> Result<Option<u64>, String> {
    let Some(value) = metadata.get(ALLOCATION) else { return Ok(None) };
    let number = value.to_str().ok().and_then(|text| text.parse::<u64>().ok());
    number.map(Some).ok_or_else(|| format!("{ALLOCATION} is {value:?}, expected a number"))
}

/// The coordinator's decision whether a temporary agent leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Departure {
    /// The agent has no job, and gets none unless it joins again.
    Granted,
    /// A job was assigned first, so the agent must join again.
    Refused,
}

impl Departure {
    fn word(self) -> &'static str {
        match self {
            Self::Granted => "granted",
            Self::Refused => "refused",
        }
    }

    /// Returns the status that ends the session.
    #[must_use]
    pub fn status(self) -> Status {
        let mut status = Status::aborted(format!("the agent's departure is {}", self.word()));
        status.metadata_mut().insert(DEPARTURE, MetadataValue::from_static(self.word()));
        status
    }

    /// Returns the decision with which a session has ended, if it has one.
    #[must_use]
    pub fn of(status: &Status) -> Option<Self> {
        let word = status.metadata().get(DEPARTURE)?.to_str().ok()?;
        [Self::Granted, Self::Refused].into_iter().find(|it| it.word() == word)
    }
}
