//! Values of options that are a duration.

use std::time::Duration;

use jiff::{Span, SpanRelativeTo};

const EXPECTED: &str = "expected a duration such as 15m, 12h or 30d";

/// Parses a duration such as `20s`, `1h 30m` or `2w 12h`. Days have 24 hours.
pub(in crate::commands) fn duration(text: &str) -> Result<Duration, String> {
    let span = text.parse::<Span>();
    let signed = span.and_then(|span| span.to_duration(SpanRelativeTo::days_are_24_hours()));
    signed.ok().and_then(|it| Duration::try_from(it).ok()).ok_or_else(|| EXPECTED.into())
}

/// Parses a [`duration`] above zero.
pub(in crate::commands) fn positive_duration(text: &str) -> Result<Duration, String> {
    duration(text).ok().filter(|it| !it.is_zero()).ok_or_else(|| EXPECTED.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_units() {
        for (text, seconds) in [
            ("20s", 20),
            ("1h 30m", 5400),
            ("1.5h", 5400),
            ("01:30:00", 5400),
            ("PT90M", 5400),
            ("1d", 86_400),
            ("2w 12h", 348 * 3600),
        ] {
            assert_eq!(positive_duration(text).map(|it| it.as_secs()), Ok(seconds), "{text}");
        }
        assert_eq!(duration("0s"), Ok(Duration::ZERO));
        assert!(positive_duration("0s").is_err());
        for text in ["20", "-1s", "2 months", "soon"] {
            assert!(duration(text).is_err(), "{text}");
        }
    }
}
