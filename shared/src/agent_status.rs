//! Status of an agent, from which tables, `doctor`, the web UI and metrics take their verdicts.

use crate::view::AgentView;
use crate::{Availability, ByteSize};

/// Status of an agent. Of several that apply, the first one counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShownStatus {
    /// Temporary, disconnected and without jobs. While it has jobs, it may still come back.
    Ended,
    /// Disconnected.
    Away,
    /// Its GPU has failed or is too hot, or it backs off after machine faults.
    Faulty,
    /// Booked. The programs on its GPU may be those of the booking's user.
    Booked,
    /// In use by its owner, outside its hours, or paused.
    Unavailable,
    /// It only finishes its jobs.
    Draining,
    /// It only finishes its jobs, because its protocol number is not that of the coordinator.
    Outdated,
    /// It has jobs.
    Busy,
    /// A new job could use the whole GPU.
    Idle,
}

impl ShownStatus {
    /// Returns the status by a GPU's availability alone: faulty, unavailable or idle. The replicated
    /// history of an agent counts its hours by it, so a released availability keeps its status.
    #[must_use]
    pub fn of_gpu(availability: &Availability) -> Self {
        match availability {
            Availability::DriverError { .. }
            | Availability::GpuLost { .. }
            | Availability::TooHot { .. }
            | Availability::Backoff { .. } => Self::Faulty,
            Availability::Owner { .. } | Availability::OffHours { .. } | Availability::Paused => {
                Self::Unavailable
            }
            Availability::Available => Self::Idle,
        }
    }

    /// Returns its name in the web UI's JSON.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Ended => "ended",
            Self::Away => "away",
            Self::Faulty => "faulty",
            Self::Booked => "booked",
            Self::Unavailable => "unavailable",
            Self::Draining => "draining",
            Self::Outdated => "outdated",
            Self::Busy => "busy",
            Self::Idle => "idle",
        }
    }
}

impl AgentView {
    /// Returns its status.
    #[must_use]
    pub fn status(&self) -> ShownStatus {
        if !self.connected {
            let has_ended = self.temporary && self.jobs.is_empty();
            return if has_ended { ShownStatus::Ended } else { ShownStatus::Away };
        }
        match ShownStatus::of_gpu(&self.offer.availability) {
            ShownStatus::Faulty => ShownStatus::Faulty,
            _ if self.booking.is_some() => ShownStatus::Booked,
            ShownStatus::Idle if self.draining => ShownStatus::Draining,
            ShownStatus::Idle if self.needed_upgrade.is_some() => ShownStatus::Outdated,
            ShownStatus::Idle if !self.jobs.is_empty() => ShownStatus::Busy,
            status => status,
        }
    }

    /// Returns whether it takes jobs, as far as it has room.
    #[must_use]
    pub fn takes_jobs(&self) -> bool {
        matches!(self.status(), ShownStatus::Busy | ShownStatus::Idle)
    }

    /// Returns the memory that is left for new jobs; `None` if it takes none.
    #[must_use]
    pub fn free_memory(&self) -> Option<ByteSize> {
        self.takes_jobs().then_some(self.vram_bytes_available)
    }

    /// Returns whether somebody should look at it. A drained or temporary agent may be away.
    #[must_use]
    pub fn has_problem(&self) -> bool {
        match self.status() {
            ShownStatus::Away => !self.draining && !self.temporary,
            status => status == ShownStatus::Faulty,
        }
    }
}
