//! Time for which a client retries a coordinator that has answered before.

use std::time::Duration;

/// Retry period if the coordinator has answered before and may be restarting.
pub const RECONNECT_PERIOD: Duration = Duration::from_secs(60);
/// The same for a command that waits for work, long enough for a reboot of the coordinator's machine.
pub const WAIT_PERIOD: Duration = Duration::from_secs(15 * 60);

/// Time for which a client retries a request once the coordinator has answered, shortest first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum RetryPeriod {
    /// That of an ordinary request.
    #[default]
    Request,
    /// That of a command that waits for work.
    Wait,
    /// Until the caller gives up, by a time limit of its own.
    Unlimited,
}

impl RetryPeriod {
    pub(super) fn duration(self) -> Duration {
        match self {
            Self::Request => RECONNECT_PERIOD,
            Self::Wait => WAIT_PERIOD,
            Self::Unlimited => Duration::MAX,
        }
    }
}
