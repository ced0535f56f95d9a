//! Decides from measurements whether the GPU is available for jobs. This module measures nothing
//! itself.
//!
//! The GPU becomes unavailable at the first activity of its owner. Load must last for some seconds,
//! because its measurement lags behind the end of our own jobs. The GPU becomes available again
//! after `idle_after` without activity. Small processes that exist when the agent starts, such as the
//! desktop, are baseline processes: only the memory that they allocate later counts.

use std::collections::BTreeMap;

use fleetune_shared::{Availability, ByteSize, OwnerActivity};
use jiff::ZonedDateTime;

use super::hours::Opening;
use super::policy::OwnerPolicy;
use crate::probe::{ForeignProcess, GpuSnapshot};

/// Minimum duration of load that counts as owner activity.
const LOAD_MS: u64 = 3_000;
/// Maximum memory of a baseline process. A larger process counts as owner activity.
const BASELINE_BYTES_MAX: ByteSize = ByteSize(1 << 30);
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
    pub(super) gpu: Result<GpuSnapshot, String>,
    /// Time since the last keyboard, mouse or terminal input, if it is monitored.
    pub(super) input_ago_ms: Option<u64>,
}

/// Time by both clocks of the machine. Durations are measured by the monotonic clock, because the
/// wall clock can be set.
#[derive(Clone, Debug)]
pub(super) struct ClockReading {
    pub(super) wall: ZonedDateTime,
    /// Time of the monotonic clock, with an arbitrary start.
    pub(super) uptime_ms: u64,
}

/// Policy, and the state that its decisions need.
#[derive(Debug)]
pub(super) struct AvailabilityPolicy {
    policy: OwnerPolicy,
    baseline: Option<BaselineProcesses>,
    /// Last activity of the owner and its time. All times in this struct are of the monotonic clock.
    activity: Option<(OwnerActivity, u64)>,
    loaded_since_ms: Option<u64>,
    /// `None` if the GPU is not overheated. The inner value is the time since which it is cool
    /// enough.
    heat: Option<Option<u64>>,
    xid: Option<u64>,
    reported: Availability,
}

/// Memory use by others at the start of the agent.
#[derive(Debug)]
struct BaselineProcesses {
    /// Memory of each baseline process, by process ID.
    bytes_by_pid: BTreeMap<u32, ByteSize>,
    /// Total memory, for drivers that do not report it per process.
    foreign: ByteSize,
}

impl AvailabilityPolicy {
    pub(super) fn new(policy: OwnerPolicy) -> Self {
        Self {
            policy,
            baseline: None,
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
            Ok(snapshot) => {
                self.xid = snapshot.xid.or(self.xid);
                self.record_activity(snapshot, seen.input_ago_ms, now_ms);
                // Reasons for which jobs must leave come before those that let running jobs finish.
                let reasons = [
                    self.check_temperature(snapshot, now_ms),
                    self.check_owner(now),
                    self.off_hours(&now.wall),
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

    /// Records activity of the owner.
    fn record_activity(&mut self, snapshot: &GpuSnapshot, input_ago_ms: Option<u64>, now_ms: u64) {
        let programs = self.foreign_programs(snapshot);
        let load = self.load(snapshot, now_ms);
        if let Some(activity) = programs.or(load) {
            self.activity = Some((activity, now_ms));
        } else if let Some(ago_ms) = input_ago_ms.filter(|_| self.policy.triggers.input)
            && let at_ms = now_ms.saturating_sub(ago_ms)
            && self.activity.as_ref().is_none_or(|(_, last)| *last < at_ms)
        {
            self.activity = Some((OwnerActivity::Input, at_ms));
        }
    }

    fn foreign_programs(&mut self, snapshot: &GpuSnapshot) -> Option<OwnerActivity> {
        let least = self.policy.triggers.programs?;
        let baseline = self.baseline.get_or_insert_with(|| BaselineProcesses::of(snapshot));
        baseline
            .bytes_by_pid
            .retain(|pid, _| snapshot.foreign_processes.iter().any(|other| other.pid == *pid));
        let grown = |foreign: &ForeignProcess| {
            let before = baseline.bytes_by_pid.get(&foreign.pid).map_or(0, |bytes| bytes.0);
            foreign.vram_bytes.is_some_and(|now| now.0.saturating_sub(before) > least.0)
        };
        let counted: Vec<&ForeignProcess> =
            snapshot.foreign_processes.iter().filter(|s| grown(s)).collect();
        let bytes = |foreign: &&&ForeignProcess| foreign.vram_bytes.map_or(0, |bytes| bytes.0);
        if let Some(largest) = counted.iter().max_by_key(bytes) {
            return Some(OwnerActivity::Programs {
                name: largest.name.clone(),
                count: counted.len() as u32,
                vram_bytes: ByteSize(counted.iter().map(|s| bytes(&s)).sum()),
            });
        }
        // Some drivers report only the total memory in use.
        let more = snapshot.vram_bytes_foreign?.0.saturating_sub(baseline.foreign.0);
        (!snapshot.lists_processes && more > least.0).then_some(OwnerActivity::Programs {
            name: None,
            count: 1,
            vram_bytes: ByteSize(more),
        })
    }

    fn load(&mut self, snapshot: &GpuSnapshot, now_ms: u64) -> Option<OwnerActivity> {
        let most = self.policy.triggers.load?;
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
        let wall_ms = u64::try_from(now.wall.timestamp().as_millisecond()).unwrap_or(0);
        let available_at_ms = wall_ms.saturating_add(idle_ms.saturating_sub(away_ms));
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

impl BaselineProcesses {
    fn of(snapshot: &GpuSnapshot) -> Self {
        let small = |s: &ForeignProcess| {
            s.vram_bytes.filter(|bytes| *bytes <= BASELINE_BYTES_MAX).map(|bytes| (s.pid, bytes))
        };
        Self {
            bytes_by_pid: snapshot.foreign_processes.iter().filter_map(small).collect(),
            foreign: snapshot.vram_bytes_foreign.unwrap_or_default().min(BASELINE_BYTES_MAX),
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
