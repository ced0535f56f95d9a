//! Reasons of stops as stored data has them. These texts must not change, and no other file reads them.

use crate::ending::StopCause;
use crate::{JobId, ScriptEnd, format_duration};

const TIME_LIMIT: &str = "stopped at its time limit of ";
const LOST_GATEWAY: &str = "left by its gateway for ";
const RESUME: &str = "; `fleetune job resume ";

/// Returns the reason of a stop at a user's limit of time.
#[must_use]
pub fn time_limit_reason(limit_ms: u64) -> String {
    format!("{TIME_LIMIT}{}", format_duration(limit_ms))
}

impl StopCause {
    /// Returns the reason of the stop of a loop whose gateway was absent for `limit_ms`.
    #[must_use]
    pub fn lost_gateway_reason(limit_ms: u64) -> String {
        format!("{LOST_GATEWAY}{}", format_duration(limit_ms))
    }

    /// Reads the stored reason of a stop. Any other reason than these is a user's doing.
    #[must_use]
    pub fn of_reason(reason: &str) -> Self {
        if reason.starts_with(TIME_LIMIT) {
            Self::TimeLimit
        } else if reason.starts_with(LOST_GATEWAY) {
            Self::LostGateway
        } else if script_end_of(reason) == Some(ScriptEnd::Failure) {
            Self::FailedScript
        } else {
            Self::User
        }
    }
}

/// Returns the message that excludes a stopped trial from its sweep.
#[must_use]
pub fn cut_short_message(reason: &str, step: u64, job: JobId) -> String {
    format!("{reason} after step {step}{RESUME}{job}` continues it")
}

/// Returns a [`cut_short_message`] without its advice; `None` for any other exclusion.
#[must_use]
pub fn cut_short_cause(message: &str) -> Option<&str> {
    let (cause, advice) = message.rsplit_once(RESUME)?;
    advice.starts_with(|it: char| it.is_ascii_digit()).then_some(cause)
}

/// Returns the reason of the stop that follows the end of a script.
#[must_use]
pub fn stop_reason_of(end: ScriptEnd) -> &'static str {
    match end {
        ScriptEnd::Success => "ended by its script",
        ScriptEnd::Failure => "stopped by an error or a signal in its script",
    }
}

/// Reads the reason of a stop; `None` if no script has caused it.
#[must_use]
pub fn script_end_of(reason: &str) -> Option<ScriptEnd> {
    [ScriptEnd::Success, ScriptEnd::Failure].into_iter().find(|end| stop_reason_of(*end) == reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_reasons_of_releases_are_read() {
        for (reason, end) in [
            ("ended by its script", Some(ScriptEnd::Success)),
            ("stopped by an error or a signal in its script", Some(ScriptEnd::Failure)),
            ("stopped by ann", None),
        ] {
            assert_eq!(script_end_of(reason), end, "{reason}");
        }
        for (reason, cause) in [
            ("stopped at its time limit of 2h", StopCause::TimeLimit),
            ("stopped by an error or a signal in its script", StopCause::FailedScript),
            ("stopped by ann", StopCause::User),
            ("left by its gateway for 10 min", StopCause::LostGateway),
        ] {
            assert_eq!(StopCause::of_reason(reason), cause, "{reason}");
        }
    }
}
