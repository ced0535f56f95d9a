//! Stored data of a booking, and its changes in the log.

use std::fmt;

use fleetune_shared::booking::{
    BOOKABLE_LABEL, BookingId, BookingPhase, BookingRequest, GpuLocation,
};
use fleetune_shared::{AgentName, Gpu, JobId, RequestId};
use serde::{Deserialize, Serialize};

/// A user's claim to a whole GPU.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Booking {
    /// Its number.
    pub id: BookingId,
    /// Id that all attempts of its request share.
    pub request_id: RequestId,
    /// The request of its user.
    pub asked: BookingRequest,
    /// Highest number of a job at the time of the request, which gives its age among jobs.
    pub after_job: JobId,
    /// Time of the request.
    pub requested_ms: u64,
    /// The GPU that it has or had.
    pub grant: Option<BookingGrant>,
    /// Time and reason of its end.
    pub end: Option<(u64, BookingEnding)>,
}

/// GPU of a booking.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct BookingGrant {
    /// Agent of the GPU.
    pub agent: AgentName,
    /// The GPU at the start. Its whole memory counts for fair share.
    pub gpu: Gpu,
    /// `None` if the agent has not reported it.
    pub location: Option<GpuLocation>,
    /// Time from which the booking counts. A clock that is set moves it along.
    pub since_ms: u64,
}

/// Reason why a booking has ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BookingEnding {
    /// Its time is over.
    Expired,
    /// Its user's limit of time was lowered.
    TimeLimit,
    /// This user has ended it; empty on a fleet without logins.
    EndedBy(String),
    /// Its agent was silent for too long, or was forgotten.
    AgentLost,
    /// Its agent was paused.
    Paused,
    /// Its agent has returned without allowing bookings.
    Withdrawn,
    /// Its GPU has become unavailable, for this reason.
    Unavailable(String),
}

/// Change of the bookings.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum BookingChange {
    /// Adds a waiting booking, unless one has this request's id.
    Request {
        /// Id that all attempts of the request share.
        request_id: RequestId,
        /// The admitted request.
        asked: Box<BookingRequest>,
    },
    /// Gives a waiting booking its GPU.
    Start {
        /// Number of the booking.
        booking: BookingId,
        /// Agent of the GPU.
        agent: AgentName,
        /// Place of the GPU, if the leader knows it.
        location: Option<GpuLocation>,
    },
    /// Ends a booking. One that has ended keeps its first reason.
    End {
        /// Number of the booking.
        booking: BookingId,
        /// Reason of the end.
        ending: BookingEnding,
    },
}

impl Booking {
    /// Returns its phase.
    #[must_use]
    pub fn phase(&self) -> BookingPhase {
        match (&self.grant, &self.end) {
            (_, Some(_)) => BookingPhase::Ended,
            (Some(_), None) => BookingPhase::Active,
            (None, None) => BookingPhase::Waiting,
        }
    }

    /// Returns up to when it counts as used at `now_ms`. The log has its end only after an outage,
    /// which can outlast it.
    pub(in crate::state) fn used_until_ms(&self, grant: &BookingGrant, now_ms: u64) -> u64 {
        now_ms.min(grant.since_ms.saturating_add(self.asked.duration_ms))
    }
}

impl fmt::Display for BookingEnding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Expired => f.write_str("its time is over"),
            Self::TimeLimit => f.write_str("it has reached its user's limit of hours"),
            Self::EndedBy(user) if user.is_empty() => f.write_str("ended by a user"),
            Self::EndedBy(user) => write!(f, "ended by {user}"),
            Self::AgentLost => f.write_str("its agent was lost or removed"),
            Self::Paused => f.write_str("its agent was paused"),
            Self::Withdrawn => {
                write!(f, "its agent has become temporary, or lost the label {BOOKABLE_LABEL}")
            }
            Self::Unavailable(why) => write!(f, "its GPU is no longer lent ({why})"),
        }
    }
}
