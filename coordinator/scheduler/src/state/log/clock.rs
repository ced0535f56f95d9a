//! Date of the fleet: that of the latest entry. A machine's clock can be wrong by years at boot and
//! correct an hour later, so no step of the date counts as time; see `super::uptime`.
//!
//! Entries of the first releases have no reading. For them, a step counts if an outage explains it.

use fleetune_shared::JobId;

use super::uptime::{Advance, ClockReading, MeasuredSpan};
use crate::state::State;

const DAY_MS: u64 = 24 * 3_600_000;

/// Maximum disorder of commands in the log. A larger step back means that the clock was set back.
const BACK_MS_MAX: u64 = 60_000;
/// Longest plausible outage. A larger step forward means that the clock was set forward.
const FORWARD_MS_MAX: u64 = 30 * DAY_MS;

/// Longest time without an entry while attempts run, and otherwise. A power cut loses that much
/// measured time.
const UNRECORDED_MS_MAX: u64 = 60_000;
const UNRECORDED_IDLE_MS_MAX: u64 = 600_000;

/// Returns whether the clock was set between `before_ms` and `now_ms`. Old logs have 0 for no time.
fn was_set(before_ms: u64, now_ms: u64) -> bool {
    before_ms > 0
        && now_ms > 0
        && (now_ms.saturating_add(BACK_MS_MAX) < before_ms
            || now_ms > before_ms.saturating_add(FORWARD_MS_MAX))
}

impl State {
    /// Returns whether the coordinator's clock was set since the last command. The log has to
    /// record this before the next plan.
    #[must_use]
    pub fn clock_was_set(&self, now_ms: u64) -> bool {
        was_set(self.clock_ms, now_ms)
    }

    /// Returns whether the log must get a reading before the next plan.
    #[must_use]
    pub fn needs_reading(&self, reading: &ClockReading) -> bool {
        let is_idle = self.least_urgent_reserved().is_none() && !self.bookings.has_active();
        let ms_max = if is_idle { UNRECORDED_IDLE_MS_MAX } else { UNRECORDED_MS_MAX };
        // A fleet without jobs, bookings and histories has nothing to time.
        if self.jobs.is_empty() && self.bookings.is_empty() && !self.has_records() {
            return false;
        }
        let advance = self.uptime.advance_to(self.clock_ms, reading);
        advance.is_some_and(|Advance { measured_ms, date_ms, is_gap }| {
            is_gap
                || measured_ms != date_ms
                || measured_ms - self.clock_ms >= ms_max
                || self.has_stale_records(date_ms)
        })
    }

    /// Returns the state as it would be after an entry with this reading.
    #[must_use]
    pub fn at(&self, reading: &ClockReading) -> Self {
        let mut state = self.clone();
        state.read_clock(reading);
        state
    }

    /// Returns the time that leaders have measured since the fleet had a date.
    #[must_use]
    pub fn age_ms(&self, date_ms: u64) -> u64 {
        self.uptime.age_ms(date_ms)
    }

    /// Counts the age of all results from now. For the state of a backup that founds a new log.
    pub fn restart_ages(&mut self) {
        self.uptime.restart(self.clock_ms);
    }

    /// Advances the clock to a reading. Returns the jobs whose times were shifted.
    pub(in crate::state) fn read_clock(&mut self, reading: &ClockReading) -> Vec<JobId> {
        let Some(advance) = self.uptime.advance_to(self.clock_ms, reading) else {
            return Vec::new();
        };
        let Advance { measured_ms, date_ms, is_gap } = advance;
        let is_step = is_gap || measured_ms != date_ms;
        let moved = if is_step { self.skip(advance) } else { Vec::new() };
        self.uptime.record(reading, advance);
        self.clock_ms = date_ms;
        moved
    }

    /// Keeps the run times of attempts and bookings, and the validity of tokens, across a step of
    /// the date. An outage counts against tokens and bookings.
    fn skip(&mut self, Advance { measured_ms, date_ms, is_gap }: Advance) -> Vec<JobId> {
        self.skip_in_records(measured_ms, date_ms);
        // A gap counts against tokens, which is the safe side, until the date is set back.
        if !is_gap || date_ms < measured_ms {
            let (uptime, passed_ms) = (&self.uptime, measured_ms - self.clock_ms);
            self.access.move_expiries(|expires_ms| {
                let left_ms = match expires_ms.checked_sub(measured_ms) {
                    Some(left_ms) => left_ms,
                    None if expires_ms <= date_ms => return expires_ms,
                    None => uptime
                        .left_ms(expires_ms)
                        .saturating_sub(passed_ms)
                        .min(expires_ms - date_ms),
                };
                date_ms.saturating_add(left_ms)
            });
        }
        let starts: Vec<_> = self.agents().flat_map(|agent| self.starts_on(&agent.name)).collect();
        if measured_ms > 0 && measured_ms.abs_diff(date_ms) >= DAY_MS {
            self.ledger.follow_clock(measured_ms, date_ms);
        }
        // The user of a booking was told a date, and keeps the GPU during an outage.
        let is_outage = is_gap && date_ms > measured_ms && !was_set(measured_ms, date_ms);
        let booked = self.bookings.elapsed_ms(if is_outage { date_ms } else { measured_ms });
        let moved = match was_set(measured_ms, date_ms) {
            true => self.move_times(measured_ms, date_ms),
            false => starts.iter().map(|(job, _)| *job).collect(),
        };
        self.bookings.restore_elapsed(booked, date_ms);
        for (job, from_ms) in starts {
            let ran = MeasuredSpan { from_ms, to_ms: measured_ms.max(from_ms) };
            self.change(job, |job| job.charge_from(date_ms.saturating_sub(ran.ms())));
            if is_gap {
                self.uptime.unheard.entry(job).or_insert(ran);
            }
        }
        moved
    }

    /// Advances the clock to the time of a command without a reading. If the clock was set, returns
    /// the jobs whose times were shifted.
    pub(in crate::state) fn advance_clock(&mut self, now_ms: u64) -> Option<Vec<JobId>> {
        let before_ms = self.clock_ms;
        if now_ms > 0 {
            self.uptime.last = None;
            self.uptime.unheard.clear();
        }
        if !was_set(before_ms, now_ms) {
            self.clock_ms = before_ms.max(now_ms);
            return None;
        }
        self.clock_ms = now_ms;
        self.ledger.follow_clock(before_ms, now_ms);
        Some(self.move_times(before_ms, now_ms))
    }

    /// Shifts the times that decisions depend on. Jobs that have ended keep their dates.
    fn move_times(&mut self, before_ms: u64, now_ms: u64) -> Vec<JobId> {
        let moved = |ms: u64| match before_ms.checked_sub(now_ms) {
            // Set back: times before `now_ms` were recorded while the clock was correct.
            Some(step) if ms > now_ms => ms.saturating_sub(step),
            Some(_) => ms,
            None => ms.saturating_add(now_ms - before_ms),
        };
        self.bookings.move_times(moved);
        let live: Vec<_> = self.jobs().filter(|job| !job.is_final()).map(|job| job.id).collect();
        for job in &live {
            self.change(*job, |job| job.move_times(moved));
        }
        let names: Vec<_> = self.agents().map(|agent| agent.name.clone()).collect();
        for agent in names {
            if let Some(agent) = self.agents.get_mut(&agent) {
                agent.health.move_times(moved);
            }
        }
        // After a jump of days the real usage is unknown. It has a half-life of one day anyway.
        let kept = std::mem::take(&mut self.usages).into_iter();
        let kept = kept.filter(|_| before_ms.abs_diff(now_ms) < DAY_MS);
        self.usages = kept.map(|(user, usage)| (user, usage.no_later_than(now_ms))).collect();
        live
    }
}
