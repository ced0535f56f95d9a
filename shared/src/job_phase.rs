//! The phase of a job, which views and endings share.

use serde::{Deserialize, Serialize};

/// Phase of a job, for users and scripts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JobPhase {
    /// Waits for a GPU.
    Queued,
    /// Has a reservation; its trainer is not running yet.
    Assigned,
    /// Its trainer is running.
    Running,
    /// Trial of a sweep that waits for the results of others.
    Paused,
    /// Completed; its artifact is published.
    Succeeded,
    /// Failed without further attempts.
    Failed,
    /// Cancelled by a user.
    Cancelled,
    /// Trial of a sweep that was ended early, because others were better.
    Pruned,
}

impl JobPhase {
    /// Every phase, in the order of a job's life.
    pub const ALL: [Self; 8] = [
        Self::Queued,
        Self::Assigned,
        Self::Running,
        Self::Paused,
        Self::Succeeded,
        Self::Failed,
        Self::Cancelled,
        Self::Pruned,
    ];

    /// Whether nothing more will happen to the job.
    #[must_use]
    pub fn is_final(self) -> bool {
        matches!(self, Self::Succeeded | Self::Failed | Self::Cancelled | Self::Pruned)
    }

    /// Returns the name shown to users.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Queued => "queued",
            Self::Assigned => "assigned",
            Self::Running => "running",
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
            Self::Paused => "paused",
            Self::Pruned => "pruned",
        }
    }
}
