//! Time at which a sweep or a pipeline is expected to end.

use serde::{Deserialize, Serialize};

/// Forecast of an end, with its uncertainty. Times are milliseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpectedEnd {
    /// Best guess.
    pub at_ms: u64,
    /// Start of the likely range.
    pub earliest_ms: u64,
    /// End of that range.
    pub latest_ms: u64,
}
