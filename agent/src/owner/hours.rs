//! Hours in which a GPU is lent, such as `Mon-Fri 19:00-08:00, Sat-Sun`, in local time.

use std::fmt;
use std::str::FromStr;

use fleetune_shared::lent_hours::{LentHours, LentPeriod, ZoneOffset};
use jiff::civil::{Date, Time};
use jiff::{ToSpan, ZonedDateTime};
use thiserror::Error;

const DAY_MS: u32 = 24 * 3_600_000;
/// Number of coming changes of the local clock that the coordinator is told: five years of them.
const CLOCK_CHANGES: usize = 10;

/// Error for hours that cannot be parsed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("`{part}` {why}; write them as \"Mon-Fri 19:00-08:00, Sat-Sun\"")]
pub struct HoursError {
    part: String,
    why: String,
}

/// Weekly windows. A window that ends before it begins continues on the next day. It belongs to the
/// day on which it begins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hours {
    /// Text as the owner wrote it.
    text: String,
    windows: Vec<Window>,
}

/// Days on which a window begins, with its begin and end time.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Window {
    /// Monday is the first.
    days: [bool; 7],
    begin: Time,
    end: End,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    /// Time on the same day.
    At(Time),
    /// Time on the next day.
    NextDay(Time),
}

/// State at one time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Opening {
    /// The GPU is lent.
    Now,
    /// The GPU is not lent until this time.
    From(ZonedDateTime),
}

impl Hours {
    /// Maximum length in characters. The coordinator refuses longer texts.
    const CHARS_MAX: usize = 200;

    /// Returns the state at `now`, in the time zone of `now`. A time that is skipped when clocks go
    /// forward is moved forward by the skipped duration. Of a time that occurs twice when clocks go
    /// back, the first one counts.
    #[must_use]
    pub fn at(&self, now: &ZonedDateTime) -> Opening {
        let mut next: Option<ZonedDateTime> = None;
        let days = now.date().yesterday().into_iter().flat_map(|day| day.series(1.day()).take(9));
        for day in days {
            for window in self.windows.iter().filter(|window| window.begins_on(day)) {
                let Some((begin, end)) = window.on(day, now) else { continue };
                if begin <= *now && *now < end {
                    return Opening::Now;
                }
                if begin > *now && next.as_ref().is_none_or(|next| begin < *next) {
                    next = Some(begin);
                }
            }
        }
        // Every window begins again within a week, except at the end of the calendar.
        Opening::From(next.unwrap_or_else(|| now.clone()))
    }

    /// Returns the hours in the time zone of `now`, for the coordinator's choice of a GPU;
    /// `None` if they cover the whole week.
    pub(crate) fn lent(&self, now: &ZonedDateTime) -> Option<LentHours> {
        let (zone, now) = (now.time_zone(), now.timestamp());
        let changes = zone.following(now).take(CLOCK_CHANGES);
        let changes = changes.map(|it| (it.timestamp().as_millisecond(), it.offset()));
        let offsets = std::iter::once((0, zone.to_offset(now)))
            .chain(changes)
            .map(|(from_ms, offset)| ZoneOffset { from_ms, ahead_ms: offset.seconds() * 1000 });
        let windows = Vec::from_iter(self.windows.iter().flat_map(Window::periods));
        LentHours::new(&windows, offsets.collect())
    }
}

impl Window {
    fn periods(&self) -> Vec<LentPeriod> {
        let ms = |time: Time| {
            let [hour, minute, second] =
                [time.hour(), time.minute(), time.second()].map(|it| u32::from(it.unsigned_abs()));
            ((hour * 60 + minute) * 60 + second) * 1000
        };
        let begin_ms = ms(self.begin);
        let length_ms = match self.end {
            End::At(end) => ms(end) - begin_ms,
            End::NextDay(end) => DAY_MS + ms(end) - begin_ms,
        };
        let days = (0..7_u32).filter(|day| self.days[*day as usize]);
        days.map(|day| LentPeriod { begin_ms: day * DAY_MS + begin_ms, length_ms }).collect()
    }

    fn begins_on(&self, day: Date) -> bool {
        self.days[day.weekday().to_monday_zero_offset().unsigned_abs() as usize]
    }

    fn on(&self, day: Date, now: &ZonedDateTime) -> Option<(ZonedDateTime, ZonedDateTime)> {
        let zone = now.time_zone();
        let (end_day, end) = match self.end {
            End::At(end) => (day, end),
            End::NextDay(end) => (day.tomorrow().ok()?, end),
        };
        let moment = |day: Date, time| day.to_datetime(time).to_zoned_datetime(zone.clone()).ok();
        Some((moment(day, self.begin)?, moment(end_day, end)?))
    }
}

impl fmt::Display for Hours {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl FromStr for Hours {
    type Err = HoursError;
    fn from_str(text: &str) -> Result<Self, HoursError> {
        let words: Vec<&str> = text.split_whitespace().collect();
        let text = words.join(" ");
        if text.chars().count() > Self::CHARS_MAX {
            let part = text.chars().take(20).collect();
            let why = format!("… is longer than {} characters", Self::CHARS_MAX);
            return Err(HoursError { part, why });
        }
        let windows = text.split(',').map(|part| window(part.trim())).collect::<Result<_, _>>()?;
        Ok(Self { text, windows })
    }
}

fn window(part: &str) -> Result<Window, HoursError> {
    let wrong = |why: &str| HoursError { part: part.to_owned(), why: why.to_owned() };
    let is_time = |word: &&str| word.starts_with(|c: char| c.is_ascii_digit());
    let (days, times) = match part.split(' ').collect::<Vec<_>>()[..] {
        [times] if is_time(&times) => ([true; 7], Some(times)),
        [days] => (days_of(days).ok_or_else(|| wrong("names no days"))?, None),
        [days, times] => (days_of(days).ok_or_else(|| wrong("names no days"))?, Some(times)),
        _ => return Err(wrong("has text after the days and times")),
    };
    let Some(times) = times else {
        return Ok(Window { days, begin: Time::midnight(), end: End::NextDay(Time::midnight()) });
    };
    let (begin, end) = times.split_once('-').ok_or_else(|| wrong("names no end"))?;
    let begin = time(begin).ok_or_else(|| wrong("has an invalid start time"))?;
    let end = match end {
        "24:00" => End::NextDay(Time::midnight()),
        end => match time(end).ok_or_else(|| wrong("has an invalid end time"))? {
            same if same == begin => return Err(wrong("has the same start and end time")),
            later if later > begin => End::At(later),
            earlier => End::NextDay(earlier),
        },
    };
    Ok(Window { days, begin, end })
}

/// Parses `HH:MM` or `HH:MM:SS`.
fn time(text: &str) -> Option<Time> {
    let shaped = matches!(text.len(), 5 | 8) && text.as_bytes()[2] == b':';
    shaped.then(|| text.parse().ok())?
}

/// Parses `Mon`, `Fri-Mon` or `Saturday`.
fn days_of(text: &str) -> Option<[bool; 7]> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let (first, last) = (day(first)?, day(last)?);
    let mut days = [false; 7];
    let mut at = first;
    loop {
        days[at] = true;
        if at == last {
            return Some(days);
        }
        at = (at + 1) % 7;
    }
}

/// Returns the index of a weekday. Monday is 0.
fn day(text: &str) -> Option<usize> {
    let names = ["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"];
    let text = text.to_ascii_lowercase();
    names.iter().position(|name| text == *name || text == name[..3])
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use jiff::civil::DateTime;
    use jiff::tz::TimeZone;

    use super::*;

    /// Returns Berlin's time zone, independent of the machine's time zone database.
    fn berlin() -> TimeZone {
        TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap()
    }

    /// Returns `now` if the GPU is lent, otherwise the next begin. `now` is a time in Berlin, or in
    /// UTC with a `Z`.
    fn at(hours: &str, now: &str) -> String {
        let hours: Hours = hours.parse().unwrap();
        let now = match now.parse::<Timestamp>() {
            Ok(universal) => universal.to_zoned_datetime(berlin()),
            Err(_) => now.parse::<DateTime>().unwrap().to_zoned_datetime(berlin()).unwrap(),
        };
        match hours.at(&now) {
            Opening::Now => "now".into(),
            Opening::From(from) => from.strftime("%a %d %H:%M%:z").to_string(),
        }
    }

    #[test]
    fn the_coordinator_knows_the_end_of_each_window_across_changes_of_the_clock() {
        const HOUR_MS: u64 = 3_600_000;
        let local =
            |text: &str| text.parse::<DateTime>().unwrap().to_zoned_datetime(berlin()).unwrap();
        let lent = |text: &str| text.parse::<Hours>().unwrap().lent(&local("2026-03-01T12:00"));
        let hours = lent("Mon-Fri 19:00-08:00, Sat-Sun").unwrap();
        for (now, left) in [
            ("2026-03-02T18:00", 0),
            ("2026-03-02T19:00", 13),
            ("2026-03-03T07:00", 1),
            ("2026-03-06T19:00", 53),
            ("2026-03-27T19:00", 52),
            ("2026-07-07T07:00", 1),
            ("2026-10-23T19:00", 54),
        ] {
            let now_ms = local(now).timestamp().as_millisecond().unsigned_abs();
            assert_eq!(hours.left_ms(now_ms), left * HOUR_MS, "{now}");
        }
        let sunday_ms = local("2026-03-08T00:00").timestamp().as_millisecond().unsigned_abs();
        assert_eq!(lent("Sun-Mon").unwrap().left_ms(sunday_ms), 48 * HOUR_MS);
        assert_eq!(lent("Mon-Fri, Sat-Sun"), None);
    }

    #[test]
    fn a_week_of_evenings_and_weekends() {
        // 2026-03-02 is a Monday.
        let table = [
            ("2026-03-02T07:59", "Mon 02 19:00+01:00"),
            ("2026-03-02T18:59:59", "Mon 02 19:00+01:00"),
            ("2026-03-02T19:00", "now"),
            ("2026-03-03T00:00", "now"),
            ("2026-03-03T07:59:59", "now"),
            ("2026-03-03T08:00", "Tue 03 19:00+01:00"),
            // Friday's window continues on Saturday, which is lent anyway. Sunday ends at midnight.
            ("2026-03-07T07:30", "now"),
            ("2026-03-07T12:00", "now"),
            ("2026-03-08T23:59:59", "now"),
            ("2026-03-09T00:00", "Mon 09 19:00+01:00"),
        ];
        for (now, expected) in table {
            assert_eq!(at("Mon-Fri 19:00-08:00, Sat-Sun", now), expected, "{now}");
        }
    }

    #[test]
    fn windows_of_every_shape() {
        let table = [
            ("22:00-06:00", "2026-03-02T05:59", "now"),
            ("22:00-06:00", "2026-03-02T06:00", "Mon 02 22:00+01:00"),
            ("Mon", "2026-03-02T23:59", "now"),
            ("Mon", "2026-03-03T00:00", "Mon 09 00:00+01:00"),
            ("Mon 08:00-24:00", "2026-03-02T23:59:59", "now"),
            ("Mon 08:00-24:00", "2026-03-03T00:00", "Mon 09 08:00+01:00"),
            ("Fri-Mon 12:00-13:00", "2026-03-02T12:30", "now"),
            ("Fri-Mon 12:00-13:00", "2026-03-03T12:30", "Fri 06 12:00+01:00"),
            ("sat, SUNDAY", "2026-03-08T12:00", "now"),
            ("Mon-Sun", "2026-03-04T00:00", "now"),
            ("Wed 12:00-12:00:30", "2026-03-04T12:00:29", "now"),
            ("Wed 12:00-12:00:30", "2026-03-04T12:00:30", "Wed 11 12:00+01:00"),
        ];
        for (hours, now, expected) in table {
            assert_eq!(at(hours, now), expected, "{hours} at {now}");
        }
    }

    #[test]
    fn daylight_saving_changes_are_handled() {
        let table = [
            // On 29 March 2026, 02:00 to 03:00 is skipped in Berlin: 02:30 becomes 03:30.
            ("Sun 02:30-05:00", "2026-03-29T01:59", "Sun 29 03:30+02:00"),
            ("Sun 02:30-05:00", "2026-03-29T03:29", "Sun 29 03:30+02:00"),
            ("Sun 02:30-05:00", "2026-03-29T03:30", "now"),
            ("Sat 22:00-04:00", "2026-03-29T03:59", "now"),
            ("Sat 22:00-04:00", "2026-03-29T04:00", "Sat 04 22:00+02:00"),
            // On 25 October, 02:00 to 03:00 occurs twice: the first 02:30 counts.
            ("Sun 01:00-02:30", "2026-10-25T00:29Z", "now"),
            ("Sun 01:00-02:30", "2026-10-25T01:29Z", "Sun 01 01:00+01:00"),
            // 01:59 in summer time is 2 h 1 min before 03:00 in winter time.
            ("Sun 03:00-04:00", "2026-10-24T23:59Z", "Sun 25 03:00+01:00"),
        ];
        for (hours, now, expected) in table {
            assert_eq!(at(hours, now), expected, "{hours} at {now}");
        }
    }

    #[test]
    fn invalid_window_error_names_the_part() {
        let error = |text: &str| text.parse::<Hours>().unwrap_err().to_string();
        let hint = "; write them as \"Mon-Fri 19:00-08:00, Sat-Sun\"";
        let table = [
            ("", "`` names no days"),
            ("Mon-Fri 19:00-08:00, Sud", "`Sud` names no days"),
            ("Mon 25:00-26:00", "`Mon 25:00-26:00` has an invalid start time"),
            ("Mon 8-10", "`Mon 8-10` has an invalid start time"),
            ("Mon 08:00", "`Mon 08:00` names no end"),
            ("08:00-08:00", "`08:00-08:00` has the same start and end time"),
            ("Mon 08:00-9", "`Mon 08:00-9` has an invalid end time"),
            ("Mon 08:00 - 09:00", "`Mon 08:00 - 09:00` has text after the days and times"),
        ];
        for (text, expected) in table {
            assert_eq!(error(text), format!("{expected}{hint}"));
        }
        assert!(error(&"Mon, ".repeat(60)).contains("longer than 200 characters"));
        assert_eq!(
            " Mon-Fri   19:00-08:00 ".parse::<Hours>().unwrap().to_string(),
            "Mon-Fri 19:00-08:00"
        );
    }
}
