//! What a training remembers of its workers on one agent.

use serde::{Deserialize, Serialize};

/// Time for which a job leaves a GPU alone after its worker there has ended by itself. It grows fourfold
/// with each further end.
const REST_MS: u64 = 60_000;

/// The ended workers of a training on one agent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndedWorker {
    /// Those that have failed or were given back lately. The others have left for other work or with their lead.
    pub failures: u32,
    /// End of the last of those.
    pub failed_ms: u64,
    /// Its cause.
    pub why: String,
}

impl EndedWorker {
    /// Returns the time from which the job tries that GPU again.
    pub(crate) fn retry_ms(&self) -> u64 {
        let Some(earlier) = self.failures.checked_sub(1) else { return 0 };
        self.failed_ms.saturating_add(REST_MS.saturating_mul(4_u64.saturating_pow(earlier)))
    }
}
