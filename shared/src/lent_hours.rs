//! Hours in which a GPU is lent, in a form that needs no database of time zones.

use serde::{Deserialize, Serialize};

const WEEK_MS: i64 = 7 * 24 * 3_600_000;
/// Most periods, and most offsets, that the log takes for one GPU.
const PARTS_MAX: usize = 256;
/// Largest offset of a time zone, in either direction.
const AHEAD_MS_MAX: u32 = 26 * 3_600_000;
/// Time from a Monday at 00:00 to the Unix epoch, which was a Thursday.
const EPOCH_AFTER_MONDAY_MS: i64 = 3 * 24 * 3_600_000;

/// Weekly periods in the local time of a machine. Between them its owner has the GPU.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LentHours {
    /// No two overlap or touch.
    periods: Vec<LentPeriod>,
    /// In the order of time.
    offsets: Vec<ZoneOffset>,
}

/// Part of each week. It may continue into the next week.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LentPeriod {
    /// Local time since Monday at 00:00.
    pub begin_ms: u32,
    /// Length on the local clock.
    pub length_ms: u32,
}

/// Offset of a time zone, which holds until the next one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ZoneOffset {
    /// Start, since the Unix epoch.
    pub from_ms: i64,
    /// Time by which local clocks are ahead of UTC.
    pub ahead_ms: i32,
}

/// Returns the longest rest of the periods that contain a local time since any Monday.
fn rest_ms(periods: &[LentPeriod], at_ms: i64) -> Option<i64> {
    let rest = |it: &LentPeriod| {
        i64::from(it.length_ms) - (at_ms - i64::from(it.begin_ms)).rem_euclid(WEEK_MS)
    };
    periods.iter().map(rest).max().filter(|ms| *ms > 0)
}

impl LentHours {
    /// Joins the `windows` that overlap or touch. Returns `None` if they leave no gap.
    #[must_use]
    pub fn new(windows: &[LentPeriod], offsets: Vec<ZoneOffset>) -> Option<Self> {
        let mut periods = Vec::new();
        for window in windows {
            let begin_ms = i64::from(window.begin_ms);
            if rest_ms(windows, begin_ms - 1).is_some() {
                continue;
            }
            // The gap before this window ends the loop within a week.
            let mut length_ms = 0;
            while let Some(ms) = rest_ms(windows, begin_ms + length_ms) {
                length_ms += ms;
            }
            periods.push(LentPeriod { length_ms: length_ms as u32, ..*window });
        }
        periods.sort_unstable();
        periods.dedup();
        (!periods.is_empty()).then_some(Self { periods, offsets })
    }

    /// Checks hours that another machine has sent.
    pub(crate) fn check(&self) -> Result<(), String> {
        let Self { periods, offsets } = self;
        if periods.len().max(offsets.len()) > PARTS_MAX {
            return Err(format!("expected at most {PARTS_MAX} periods, and as many offsets"));
        }
        let is_in_week = |it: &LentPeriod| i64::from(it.begin_ms) < WEEK_MS && it.length_ms > 0;
        if !periods.iter().all(is_in_week)
            || Self::new(periods, Vec::new()).is_none_or(|joined| joined.periods != *periods)
        {
            return Err("expected periods of one week in order, each followed by a gap".into());
        }
        if !offsets.is_sorted_by_key(|it| it.from_ms)
            || offsets.iter().any(|it| it.ahead_ms.unsigned_abs() > AHEAD_MS_MAX)
        {
            return Err("expected offsets in order, each of at most 26 hours".into());
        }
        Ok(())
    }

    /// Returns for how long the GPU stays lent from a time since the Unix epoch; 0 in off hours.
    #[must_use]
    pub fn left_ms(&self, at_ms: u64) -> u64 {
        let at_ms = at_ms.min(u64::MAX >> 2) as i64;
        let ahead_ms = self.ahead_ms(at_ms);
        rest_ms(&self.periods, at_ms + ahead_ms + EPOCH_AFTER_MONDAY_MS).map_or(0, |rest_ms| {
            let skipped_ms = self.ahead_ms(at_ms + rest_ms) - ahead_ms;
            (rest_ms - skipped_ms).max(0).unsigned_abs()
        })
    }

    fn ahead_ms(&self, at_ms: i64) -> i64 {
        self.offsets.iter().rfind(|it| it.from_ms <= at_ms).map_or(0, |it| i64::from(it.ahead_ms))
    }
}
