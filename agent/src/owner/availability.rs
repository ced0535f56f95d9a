//! Decides from measurements whether the GPU is available for jobs. This module measures nothing
//! itself.
//!
//! The GPU becomes unavailable at the first activity of its owner. Load must last for some seconds,
//! because its measurement lags behind the end of our own jobs. The GPU becomes available again
//! after `idle_after` without activity. Memory that may still join the [baseline](super::baseline)
//! keeps the GPU unavailable only until it has joined or is free. A program that came beside a job
//! and ends before that may have lacked memory, so it counts as activity, as does
//! [crowding](super::crowding). The trigger `programs` also fires on a
//! [lack of host memory](super::host_pressure).
//!
//! On a bookable GPU, programs and load may be those of the user who has booked it. Off hours and
//! input end a booking, so they are reported in their place.

use fleetune_shared::{Availability, OwnerActivity};
use jiff::ZonedDateTime;

use super::baseline::{Baseline, Excess};
use super::crowding::Crowding;
use super::hours::Opening;
use super::policy::{ActivityTriggers, OwnerPolicy};
use crate::probe::{GpuSnapshot, Measurement};

/// Minimum duration of load that counts as owner activity.
const LOAD_MS: u64 = 3_000;
/// Difference to the temperature limit, in °C, that an overheated GPU must reach.
const HYSTERESIS_CELSIUS: u32 = 5;
/// Time for which it must keep this difference before it is available again.
const COOL_MS: u64 = 60_000;
/// Maximum time without activity before the GPU's next available time is reported.
const QUIET_MS_MAX: u64 = 60_000;
/// Minimum changes that are reported. Every reported change is an entry in the coordinator's log.
const OPENS_MS_CHANGE: u64 = 10_000;
const BYTES_CHANGE: u64 = 256 << 20;
const PERCENT_CHANGE: u32 = 20;
const CELSIUS_CHANGE: u32 = 3;

/// Measurements at one time.
#[derive(Clone, Debug)]
pub(super) struct Observation {
    /// Values of the GPU, or the error message of its driver.
    pub(super) gpu: Result<Measurement, String>,
    /// Time since the last keyboard, mouse or terminal input, if it is monitored.
    pub(super) input_ago_ms: Option<u64>,
    /// Programs that need the host memory which jobs have locked.
    pub(super) host_pressure: Option<OwnerActivity>,
}

/// Time by both clocks of the machine. Durations are measured by the monotonic clock, because the
/// wall clock can be set.
#[derive(Clone, Debug)]
pub(super) struct ClockReading {
    pub(super) wall: ZonedDateTime,
    /// Time of the monotonic clock, with an arbitrary start.
    pub(super) uptime_ms: u64,
}

impl ClockReading {
    /// Returns the time of the wall clock after `ms`, in milliseconds since 1970.
    fn wall_ms_after(&self, ms: u64) -> u64 {
        u64::try_from(self.wall.timestamp().as_millisecond()).unwrap_or(0).saturating_add(ms)
    }
}

/// Policy, and the state that its decisions need.
#[derive(Debug)]
pub(super) struct AvailabilityPolicy {
    policy: OwnerPolicy,
    /// Whether the owner allows bookings.
    pub(super) is_bookable: bool,
    baseline: Option<Baseline>,
    crowding: Crowding,
    /// Programs that came beside a job, and the time at which they join the baseline.
    joining: Option<(OwnerActivity, u64)>,
    /// Last activity of the owner and its time. All times in this struct are of the monotonic clock.
    activity: Option<(OwnerActivity, u64)>,
    loaded_since_ms: Option<u64>,
    /// `None` if the GPU is not overheated. The inner value is the time since which it is cool
    /// enough.
    heat: Option<Option<u64>>,
    xid: Option<u64>,
    reported: Availability,
}

impl AvailabilityPolicy {
    pub(super) fn new(policy: OwnerPolicy) -> Self {
        Self {
            policy,
            is_bookable: false,
            baseline: None,
            crowding: Crowding::default(),
            joining: None,
            activity: None,
            loaded_since_ms: None,
            heat: None,
            xid: None,
            reported: Availability::Available,
        }
    }

    /// Returns whether the GPU is available after these measurements, and if not, why.
    pub(super) fn decide(&mut self, seen: &Observation, now: &ClockReading) -> Availability {
        let now_ms = now.uptime_ms;
        let found = match &seen.gpu {
            Err(error) => Availability::GpuLost { error: error.clone() },
            Ok(measured) => {
                let snapshot = &measured.snapshot;
                self.xid = snapshot.xid.or(self.xid);
                let provisional = self.record_activity(measured, seen, now);
                // Reasons for which jobs must leave come before those that let running jobs finish.
                let reasons = [
                    self.check_temperature(snapshot, now_ms),
                    if self.is_bookable { self.off_hours(&now.wall) } else { None },
                    self.check_owner(now),
                    self.off_hours(&now.wall),
                    provisional,
                    self.xid.map(|xid| Availability::DriverError { xid }),
                ];
                reasons.into_iter().flatten().next().unwrap_or_default()
            }
        };
        if !is_similar(&self.reported, &found) {
            self.reported = found;
        }
        self.reported.clone()
    }

    /// Records activity of the owner. Returns the state for what may turn out to be a quiet desktop.
    fn record_activity(
        &mut self,
        measured: &Measurement,
        seen: &Observation,
        now: &ClockReading,
    ) -> Option<Availability> {
        let (now_ms, input_ago_ms) = (now.uptime_ms, seen.input_ago_ms);
        let load = self.load(&measured.snapshot, now_ms);
        let joining = self.joining.take();
        let (programs, provisional) = match self.excess(measured, load.is_some(), now_ms) {
            Some(Excess::Certain(activity)) => (Some(activity), None),
            Some(Excess::Provisional { activity, joins_in_ms }) => {
                if joining.is_some() || measured.memory_usage.is_some() {
                    self.joining = Some((activity.clone(), now_ms + joins_in_ms));
                }
                let available_at_ms = Some(now.wall_ms_after(joins_in_ms));
                (None, Some(Availability::Owner { activity, available_at_ms }))
            }
            None => (joining.filter(|(_, ms)| now_ms < *ms).map(|(ended, _)| ended), None),
        };
        let allowed = self.policy.triggers.programs;
        let crowded = allowed.and_then(|allowed| self.crowding.activity(measured, allowed, now_ms));
        let load = self.policy.triggers.load.and(load);
        let host_pressure = allowed.and(seen.host_pressure.clone());
        if let Some(activity) = programs.or(crowded).or(host_pressure).or(load) {
            let is_at_desk = self.is_bookable
                && self.policy.triggers.input
                && input_ago_ms
                    .is_some_and(|ms| u128::from(ms) < self.policy.idle_after.as_millis());
            self.activity =
                Some((if is_at_desk { OwnerActivity::Input } else { activity }, now_ms));
        } else if let Some(ago_ms) = input_ago_ms.filter(|_| self.policy.triggers.input)
            && let at_ms = now_ms.saturating_sub(ago_ms)
            && self.activity.as_ref().is_none_or(|(_, last)| *last < at_ms)
        {
            self.activity = Some((OwnerActivity::Input, at_ms));
        }
        provisional
    }

    fn excess(&mut self, measured: &Measurement, is_loaded: bool, now_ms: u64) -> Option<Excess> {
        let allowed = self.policy.triggers.programs?;
        let baseline = self.baseline.get_or_insert_with(|| Baseline::of(measured, now_ms));
        baseline.excess(measured, allowed, is_loaded, now_ms)
    }

    /// Returns load that has lasted. The baseline needs it also if load is no trigger.
    fn load(&mut self, snapshot: &GpuSnapshot, now_ms: u64) -> Option<OwnerActivity> {
        let most = self.policy.triggers.load.unwrap_or(ActivityTriggers::LOAD);
        let Some(percent) = snapshot.load_percent.filter(|percent| *percent > most) else {
            self.loaded_since_ms = None;
            return None;
        };
        let since_ms = *self.loaded_since_ms.get_or_insert(now_ms);
        (now_ms.saturating_sub(since_ms) >= LOAD_MS).then_some(OwnerActivity::Load { percent })
    }

    fn check_owner(&self, now: &ClockReading) -> Option<Availability> {
        let (activity, last_ms) = self.activity.clone()?;
        let idle_ms = self.policy.idle_after.as_millis() as u64;
        let away_ms = now.uptime_ms.saturating_sub(last_ms);
        let available_at_ms = now.wall_ms_after(idle_ms.saturating_sub(away_ms));
        let announced = away_ms > (idle_ms / 4).min(QUIET_MS_MAX);
        (away_ms < idle_ms || away_ms == 0).then(|| Availability::Owner {
            activity,
            available_at_ms: announced.then_some(available_at_ms),
        })
    }

    fn check_temperature(&mut self, snapshot: &GpuSnapshot, now_ms: u64) -> Option<Availability> {
        let celsius = snapshot.telemetry.as_ref()?.celsius?;
        let celsius_max = self.policy.celsius_max.or(snapshot.celsius_slowdown)?;
        if celsius > celsius_max {
            self.heat = Some(None);
        } else if let Some(cool_since) = &mut self.heat {
            if celsius.saturating_add(HYSTERESIS_CELSIUS) > celsius_max {
                *cool_since = None;
            } else if now_ms.saturating_sub(*cool_since.get_or_insert(now_ms)) >= COOL_MS {
                self.heat = None;
            }
        }
        self.heat.map(|_| Availability::TooHot { celsius, celsius_max })
    }

    fn off_hours(&self, now: &ZonedDateTime) -> Option<Availability> {
        let hours = self.policy.hours.as_ref()?;
        match hours.at(now) {
            Opening::Now => None,
            Opening::From(opens) => Some(Availability::OffHours {
                hours: hours.to_string(),
                available_at_ms: u64::try_from(opens.timestamp().as_millisecond()).ok(),
            }),
        }
    }
}

/// Returns whether the difference between two states is too small to be reported.
fn is_similar(reported: &Availability, found: &Availability) -> bool {
    use Availability::{Owner, TooHot};
    match (reported, found) {
        (
            Owner { activity: before, available_at_ms },
            Owner { activity: now, available_at_ms: opens },
        ) => {
            let alike = match (available_at_ms, opens) {
                (Some(before), Some(now)) => before.abs_diff(*now) < OPENS_MS_CHANGE,
                (before, now) => before == now,
            };
            alike && is_similar_sign(before, now)
        }
        (TooHot { celsius: before, .. }, TooHot { celsius: now, .. }) => {
            before.abs_diff(*now) < CELSIUS_CHANGE
        }
        _ => reported == found,
    }
}

fn is_similar_sign(before: &OwnerActivity, now: &OwnerActivity) -> bool {
    use OwnerActivity::{Load, Programs};
    match (before, now) {
        (
            Programs { name, count, vram_bytes },
            Programs { name: name_now, count: count_now, vram_bytes: now },
        ) => {
            let change = vram_bytes.0.abs_diff(now.0);
            name == name_now && count == count_now && change < BYTES_CHANGE
        }
        (Load { percent }, Load { percent: now }) => percent.abs_diff(*now) < PERCENT_CHANGE,
        _ => before == now,
    }
}

#[cfg(test)]
mod tests;
