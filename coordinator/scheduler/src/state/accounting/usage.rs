//! Accrued usage of a user: memory × time, with a half-life of one day.
//!
//! Usage is an integer and decays by whole hours on a fixed grid. The same log therefore gives the
//! same numbers, regardless of how often they are read.

use serde::{Deserialize, Serialize};

const HOUR_MS: u64 = 3_600_000;
/// Remaining part after one hour: 2^(−1/24), in units of 2⁻³².
const HOURLY: u64 = 4_172_697_914;

/// Memory × time in MiB·s, as of a whole hour.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    mib_s: u64,
    hour: u64,
}

impl Usage {
    /// Returns the remaining usage in MiB·s.
    #[must_use]
    pub fn at(self, now_ms: u64) -> u64 {
        let hours = (now_ms / HOUR_MS).saturating_sub(self.hour);
        let days = u32::try_from(hours / 24).unwrap_or(u32::MAX);
        let after_days = self.mib_s.checked_shr(days).unwrap_or(0);
        let hourly = |left: u64, _| ((u128::from(left) * u128::from(HOURLY)) >> 32) as u64;
        (0..hours % 24).fold(after_days, hourly)
    }

    /// Returns the same usage for a clock that was set back to `now_ms`.
    #[must_use]
    pub(in crate::state) fn no_later_than(self, now_ms: u64) -> Self {
        Self { hour: self.hour.min(now_ms / HOUR_MS), ..self }
    }

    /// Returns the usage increased by `mib_s`.
    #[must_use]
    pub fn plus(self, mib_s: u64, now_ms: u64) -> Self {
        let hour = (now_ms / HOUR_MS).max(self.hour);
        Self { mib_s: self.at(now_ms).saturating_add(mib_s), hour }
    }
}

/// Current reservations of a user, as sums that avoid a scan of the jobs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CurrentUsage {
    mib: u64,
    /// Sum of memory × start of the reservation in seconds.
    mib_since_s: u128,
}

impl CurrentUsage {
    /// Seconds added to each reservation. New reservations count immediately, so users alternate
    /// while a plan is made.
    const AHEAD_S: u64 = 3600;

    pub(crate) fn add(&mut self, vram_bytes: u64, since_ms: u64) {
        self.mib += mib(vram_bytes);
        self.mib_since_s += u128::from(mib(vram_bytes)) * u128::from(since_ms / 1000);
    }

    pub(crate) fn remove(&mut self, vram_bytes: u64, since_ms: u64) {
        self.mib -= mib(vram_bytes);
        self.mib_since_s -= u128::from(mib(vram_bytes)) * u128::from(since_ms / 1000);
    }

    pub(crate) fn is_empty(self) -> bool {
        self.mib == 0
    }

    /// Returns the current usage in MiB·s.
    pub(crate) fn at(self, now_ms: u64) -> u64 {
        let until = u128::from(self.mib) * u128::from(now_ms / 1000 + Self::AHEAD_S);
        u64::try_from(until.saturating_sub(self.mib_since_s)).unwrap_or(u64::MAX)
    }

    /// Returns the usage that a new reservation adds, in MiB·s.
    pub(crate) fn initial_usage(vram_bytes: u64) -> u64 {
        mib(vram_bytes) * Self::AHEAD_S
    }
}

/// Accrued and current usage of a user.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FairShareUsage {
    pub(in crate::state) usage: Usage,
    pub(in crate::state) current: CurrentUsage,
}

impl FairShareUsage {
    /// Returns the total usage in MiB·s.
    pub(crate) fn at(self, now_ms: u64) -> u64 {
        self.usage.at(now_ms).saturating_add(self.current.at(now_ms))
    }

    /// Adds a reservation.
    pub(crate) fn begin(&mut self, vram_bytes: u64, now_ms: u64) {
        self.current.add(vram_bytes, now_ms);
    }

    /// Ends a reservation and adds it to the accrued usage.
    pub(crate) fn end(&mut self, vram_bytes: u64, since_ms: u64, now_ms: u64) {
        self.current.remove(vram_bytes, since_ms);
        self.usage = self.usage.plus(reservation_usage(vram_bytes, since_ms, now_ms), now_ms);
    }
}

/// Returns the usage of one reservation in MiB·s.
pub(crate) fn reservation_usage(vram_bytes: u64, since_ms: u64, now_ms: u64) -> u64 {
    mib(vram_bytes).saturating_mul(now_ms.saturating_sub(since_ms) / 1000)
}

/// Converts bytes to MiB, at least 1.
pub(crate) fn mib(vram_bytes: u64) -> u64 {
    (vram_bytes >> 20).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_has_a_half_life_of_one_day() {
        let day = 24 * HOUR_MS;
        let once = Usage::default().plus(1_000_000, 0);
        assert_eq!(once.at(day), 500_000);
        assert_eq!(once.at(2 * day), 250_000);
        let often = (0..24).fold(once, |usage, hour| usage.plus(0, hour * HOUR_MS));
        assert!(often.at(day).abs_diff(500_000) < 30, "{}", often.at(day));
        assert!(once.at(12 * HOUR_MS).abs_diff(707_106) < 20);
        assert_eq!(once.at(100 * day), 0);
    }

    #[test]
    fn current_usage_grows_with_time() {
        let mut holding = CurrentUsage::default();
        holding.add(1 << 30, 10_000);
        assert_eq!(holding.at(10_000), 1024 * 3600);
        assert_eq!(holding.at(70_000), 1024 * 3660);
        holding.remove(1 << 30, 10_000);
        assert!(holding.is_empty() && holding.at(99_000) == 0);
    }
}
