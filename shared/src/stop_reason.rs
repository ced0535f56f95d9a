//! End of a loop's script, as the reason of its stop. Stored data has these texts, so they must not
//! change.

use crate::ScriptEnd;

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
    }
}
