//! Formatting of times: ISO 8601 in UTC for scripts, local times and durations for people.

use fleetune_shared::expected_end::ExpectedEnd;
use jiff::Timestamp;
use jiff::tz::TimeZone;

use super::text::sanitize_line;

/// Formats a time as `2026-03-01T10:20:30.5Z`.
pub(crate) fn iso(ms: u64) -> String {
    i64::try_from(ms)
        .ok()
        .and_then(|ms| Timestamp::from_millisecond(ms).ok())
        .map_or_else(|| format!("{ms} ms"), |time| time.to_string())
}

/// Formats a time in the user's time zone, as `2026-03-01 11:20:30 CET`.
pub(crate) fn local_time(ms: u64) -> String {
    // Snapshots must not depend on the machine.
    in_zone(ms, if cfg!(test) { TimeZone::UTC } else { TimeZone::system() })
}

fn in_zone(ms: u64, zone: TimeZone) -> String {
    let text =
        |time: Timestamp| time.to_zoned_datetime(zone).strftime("%Y-%m-%d %H:%M:%S %Z").to_string();
    Timestamp::from_millisecond(ms.cast_signed()).map_or_else(|_| format!("{ms} ms"), text)
}

/// Returns the current time in milliseconds since the Unix epoch; the fleet's once it has answered.
pub(crate) fn now_ms() -> u64 {
    own_clock_ms().saturating_add_signed(fleetune_proto::client::fleet_ahead_ms())
}

/// Returns the same by the clock of this machine.
pub(crate) fn own_clock_ms() -> u64 {
    u64::try_from(Timestamp::now().as_millisecond()).unwrap_or(0)
}

/// Formats a duration as `0.4s`, `12s`, `3m 20s`, `5h 02m` or `3d 4h`.
pub(crate) fn seconds(seconds: f64) -> String {
    let whole = seconds.max(0.0) as u64;
    match whole {
        0..10 => format!("{:.1}s", seconds.max(0.0)),
        10..60 => format!("{whole}s"),
        60..3600 => format!("{}m {:02}s", whole / 60, whole % 60),
        3600..86_400 => format!("{}h {:02}m", whole / 3600, whole % 3600 / 60),
        _ => format!("{}d {}h", whole / 86_400, whole % 86_400 / 3600),
    }
}

/// Formats an end as `in 2 h (1.5 to 3 h)`.
pub(crate) fn expected_end(end: &ExpectedEnd, now_ms: u64) -> String {
    format!("in {}", time_until(end, now_ms))
}

/// Formats the time until an end as `2 h (1.5 to 3 h)`, no more exactly than a forecast is.
pub(super) fn time_until(end: &ExpectedEnd, now_ms: u64) -> String {
    let left_ms = |ms: u64| ms.saturating_sub(now_ms) as f64;
    let (unit_ms, unit) = match left_ms(end.at_ms) {
        ms if ms < 90e3 => (1e3, "s"),
        ms if ms < 5.4e6 => (60e3, "min"),
        ms if ms < 172.8e6 => (3.6e6, "h"),
        _ => (86.4e6, "d"),
    };
    let number = |ms: u64| match left_ms(ms) / unit_ms {
        few if few < 10.0 && unit != "s" => (few * 10.0).round() / 10.0,
        many => many.round().max(1.0),
    };
    let [at, earliest, latest] = [end.at_ms, end.earliest_ms, end.latest_ms].map(number);
    if earliest < latest {
        format!("{at} {unit} ({earliest} to {latest} {unit})")
    } else {
        format!("{at} {unit}")
    }
}

/// Returns the line about the end of a sweep or a pipeline, if the coordinator has said anything.
pub(crate) fn end_line(
    end: Option<ExpectedEnd>,
    note: Option<&str>,
    now_ms: u64,
) -> Option<String> {
    let note = note.map(sanitize_line);
    match (end.map(|end| expected_end(&end, now_ms)), note) {
        (Some(end), Some(note)) => Some(format!("expected end: {end}; {note}")),
        (Some(end), None) => Some(format!("expected end: {end}")),
        (None, note) => note.map(|why| format!("no expected end: {why}")),
    }
}

/// Returns the time since `ms`.
pub(crate) fn since(ms: u64, now_ms: u64) -> String {
    seconds(now_ms.saturating_sub(ms) as f64 / 1000.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_iso_in_utc() {
        assert_eq!(iso(1_772_360_430_500), "2026-03-01T10:20:30.5Z");
    }

    #[test]
    fn times_for_people_are_local() {
        let berlin = TimeZone::get("Europe/Berlin").unwrap();
        assert_eq!(in_zone(1_772_360_430_500, berlin), "2026-03-01 11:20:30 CET");
    }

    #[test]
    fn an_end_has_one_unit_and_its_range() {
        let end = |minutes: [u64; 3]| {
            let [at_ms, earliest_ms, latest_ms] = minutes.map(|it| 5_000 + it * 60_000);
            ExpectedEnd { at_ms, earliest_ms, latest_ms }
        };
        assert_eq!(expected_end(&end([120, 90, 180]), 5_000), "in 2 h (1.5 to 3 h)");
        assert_eq!(expected_end(&end([45, 30, 100]), 5_000), "in 45 min (30 to 100 min)");
        assert_eq!(expected_end(&end([0, 0, 1]), 9_000), "in 1 s (1 to 56 s)");
        assert_eq!(
            end_line(None, Some("it is paused"), 0).unwrap(),
            "no expected end: it is paused"
        );
        assert_eq!(end_line(None, None, 0), None);
    }

    #[test]
    fn durations_are_human_readable() {
        let formatted = [0.42, 12.9, 200.0, 18_120.0, 273_600.0].map(seconds);
        assert_eq!(formatted, ["0.4s", "12s", "3m 20s", "5h 02m", "3d 4h"]);
    }
}
