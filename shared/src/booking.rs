//! Bookings: a user has a whole GPU for some time, for work that Fleetune does not run.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{AgentName, ByteSize, Requirements};

/// Label with which an owner allows bookings of an agent's GPU.
pub const BOOKABLE_LABEL: &str = "bookable";

/// Number of a booking, from 1. Jobs have their own numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct BookingId(pub u64);

impl fmt::Display for BookingId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Request for a whole GPU.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BookingRequest {
    /// User for whom it counts. The coordinator fills in the caller for an empty one.
    pub user: String,
    /// Time from the start to the end.
    pub duration_ms: u64,
    /// Priority, on the scale of jobs.
    pub priority: i32,
    /// Least memory of the GPU.
    pub vram_bytes: ByteSize,
    /// The only agent that may be booked.
    pub agent: Option<AgentName>,
    /// Name of the GPU and labels of its agent.
    pub requirements: Requirements,
    /// Free text, which only the user and admins see.
    pub note: String,
}

/// Place of a GPU, as its agent reports it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GpuLocation {
    /// Host name of the machine.
    pub host: String,
    /// Value for `CUDA_VISIBLE_DEVICES`; `None` if the CPU stands in for a declared GPU.
    pub device: Option<String>,
}

impl GpuLocation {
    /// Returns whether both names are short, and mean nothing to a shell into which they are pasted.
    #[must_use]
    pub fn is_plain(&self) -> bool {
        is_plain_name(&self.host) && self.device.as_deref().is_none_or(is_plain_name)
    }
}

/// Returns whether a name is short, and means nothing to a shell.
pub(crate) fn is_plain_name(text: &str) -> bool {
    text.len() <= 255
        && text.starts_with(|it: char| it.is_ascii_alphanumeric())
        && text.chars().all(|it| it.is_ascii_alphanumeric() || "-_.:/".contains(it))
}

/// Phase of a booking.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BookingPhase {
    /// It waits for its turn, or for a GPU without jobs.
    Waiting,
    /// Its user has the GPU.
    Active,
    /// It is over, or was ended before its start.
    Ended,
}

impl BookingPhase {
    /// All phases, in their order.
    pub const ALL: [Self; 3] = [Self::Waiting, Self::Active, Self::Ended];

    /// Returns the name in tables and JSON.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Active => "active",
            Self::Ended => "ended",
        }
    }
}

/// Booking as front ends show it. Times are milliseconds since the Unix epoch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BookingView {
    /// Its number.
    pub id: BookingId,
    /// User for whom it counts.
    pub user: String,
    /// Its phase.
    pub phase: BookingPhase,
    /// Requested priority.
    pub priority: i32,
    /// Requested duration.
    pub duration_ms: u64,
    /// Time of the request.
    pub requested_ms: u64,
    /// Reason why it waits.
    pub waiting: Option<String>,
    /// Forecast of its start, while it waits.
    pub expected_start_ms: Option<u64>,
    /// Time of its start.
    pub started_ms: Option<u64>,
    /// Time at which an active booking will end, or an ended one did.
    pub end_ms: Option<u64>,
    /// Reason of its end.
    pub end_reason: Option<String>,
    /// Agent of the GPU, from its start on.
    pub agent: Option<AgentName>,
    /// Name of the GPU.
    pub gpu: Option<String>,
    /// Whole memory of the GPU.
    pub vram_bytes: Option<ByteSize>,
    /// Place of the GPU; `None` also if it is private, or the agent has not reported it.
    pub location: Option<GpuLocation>,
    /// The user's note; empty if it is private.
    pub note: String,
    /// Whether it is another user's, so that the note and the location are left out.
    pub private: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_location_has_nothing_that_a_shell_would_run() {
        let is_plain = |host: &str, device: &str| {
            GpuLocation { host: host.into(), device: Some(device.into()) }.is_plain()
        };
        assert!(is_plain("desk-1.lab", "MIG-GPU-5c89852c/1/0"));
        assert!(!is_plain("desk", "0; ls") && !is_plain("-v", "0") && !is_plain("", "0"));
    }
}
