//! Measures the GPU periodically on a separate thread, because a faulty driver can block for a long
//! time.

use std::time::{Duration, Instant};

use fleetune_shared::{Availability, ByteSize, Offer, Telemetry};
use fleetune_train::locked_memory::unused_host_memory;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use thiserror::Error;
use tokio::sync::watch::{self, Receiver};
use tokio::task;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use super::availability::{AvailabilityPolicy, ClockReading, Observation};
use super::host_pressure::HostPressure;
use super::policy::{ActivityTriggers, OwnerPolicy};
use super::presence::InputMonitor;
use crate::probe::Probe;
use crate::reservations::Reservations;
use crate::runner::now_ms;

/// Interval between measurements.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Interval between glances at the free memory beside jobs, where a program may end as soon as it has
/// its context. NVML has no event for a new process, and remembers ended ones only in its accounting
/// mode, which needs root.
const GLANCE_INTERVAL: Duration = Duration::from_millis(50);
/// Loss of free memory for which a glance leads to a measurement.
const GLANCE_BYTES: u64 = 4 << 20;

/// Start value of the monotonic clock, so that times before the start of the agent are not
/// negative.
const BEFORE_MS: u64 = 30 * 24 * 3_600_000;

/// Current offer and telemetry of the GPU.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct GpuStatus {
    pub(crate) offer: Offer,
    pub(crate) telemetry: Option<Telemetry>,
}

struct GpuWatcher {
    probe: Probe,
    presence: Option<InputMonitor>,
    monitor: AvailabilityPolicy,
    reservations: Reservations,
    host_pressure: HostPressure,
    /// Host memory that the owner has declared.
    declared_host_memory: Option<ByteSize>,
    started: Instant,
    /// Time and free bytes of the last measurement, if glances follow it.
    glancing: Option<(u64, u64)>,
    watches_programs: bool,
    /// Last known time zone of the machine. Its data may be missing for a short time during an
    /// upgrade.
    zone: TimeZone,
}

impl GpuWatcher {
    fn new(probe: Probe, policy: OwnerPolicy, zone: TimeZone, reservations: Reservations) -> Self {
        let mut presence = policy.triggers.input.then(|| InputMonitor::of("/"));
        if probe.is_bookable() {
            presence = presence.map(InputMonitor::only_at_the_desk);
        }
        if policy.triggers != ActivityTriggers::OFF
            && let Some((blind_spot, remedy)) = probe.blind_spot()
        {
            warn!("{blind_spot}; {remedy}");
        }
        if presence.as_ref().is_some_and(|presence| !presence.is_supported()) {
            warn!(
                "no keyboard, mouse or terminal can be monitored: only programs and load are detected"
            );
        }
        let watches_programs = policy.triggers.programs.is_some();
        let mut monitor = AvailabilityPolicy::new(policy);
        monitor.is_bookable = probe.is_bookable();
        Self {
            probe,
            presence,
            monitor,
            reservations,
            host_pressure: HostPressure::default(),
            declared_host_memory: None,
            started: Instant::now(),
            glancing: None,
            watches_programs,
            zone,
        }
    }

    /// Returns the time until [`Self::is_due`] should be asked.
    fn pause(&self) -> Duration {
        if self.glancing.is_some() { GLANCE_INTERVAL } else { POLL_INTERVAL }
    }

    /// Returns whether to measure after a pause.
    fn is_due(&self, now_ms: u64) -> bool {
        self.glancing.is_none_or(|(measured_ms, free_bytes)| {
            Duration::from_millis(now_ms.saturating_sub(measured_ms)) >= POLL_INTERVAL
                || !self.probe.has_free(free_bytes.saturating_sub(GLANCE_BYTES))
        })
    }

    fn poll(&mut self) -> GpuStatus {
        let now = self.now();
        self.poll_at(&now)
    }

    fn poll_at(&mut self, now: &ClockReading) -> GpuStatus {
        let (offer, gpu) = self.probe.measure_at(now.uptime_ms, || self.reservations.trainers());
        let memory = gpu.as_ref().ok().and_then(|measured| measured.memory_usage);
        let memory = memory.filter(|_| self.watches_programs);
        self.glancing = memory.map(|memory| (now.uptime_ms, memory.free_bytes));
        let snapshot = gpu.as_ref().ok().map(|measured| &measured.snapshot);
        for (pid, bytes) in snapshot.iter().flat_map(|snapshot| &snapshot.trainers) {
            self.reservations.record_usage(*pid, *bytes);
        }
        let telemetry = snapshot.and_then(|snapshot| snapshot.telemetry.clone());
        let idle = |presence: &mut InputMonitor| presence.idle_ms(now.uptime_ms, now_ms());
        let input_ago_ms = self.presence.as_mut().and_then(idle);
        let host_pressure = self.host_pressure.activity(&self.reservations.trainers(), || {
            unused_host_memory(self.declared_host_memory)
        });
        let seen = Observation { gpu, input_ago_ms, host_pressure };
        let availability = self.monitor.decide(&seen, now);
        GpuStatus { offer: Offer { availability, ..offer }, telemetry }
    }

    fn now(&mut self) -> ClockReading {
        if let Ok(zone) = TimeZone::try_system() {
            self.zone = zone;
        }
        let wall = Timestamp::now().to_zoned_datetime(self.zone.clone());
        ClockReading { wall, uptime_ms: self.uptime_ms() }
    }

    fn uptime_ms(&self) -> u64 {
        BEFORE_MS + self.started.elapsed().as_millis() as u64
    }
}

/// Returns the time zone of the machine, or UTC if none is configured.
///
/// # Errors
///
/// The hours of the GPU are limited, and `TZ` names an unknown time zone.
pub(crate) fn time_zone(policy: &OwnerPolicy) -> Result<TimeZone, TimeZoneError> {
    let by_hour = policy.hours.is_some();
    match TimeZone::try_system() {
        Ok(zone) => Ok(zone),
        Err(source) if by_hour && std::env::var_os("TZ").is_some() => Err(TimeZoneError(source)),
        Err(_) => {
            if by_hour {
                warn!(
                    "this machine has no time zone (/etc/localtime), so the hours of --available are UTC; set TZ, such as \
                     TZ=Europe/Berlin"
                );
            }
            Ok(TimeZone::UTC)
        }
    }
}

/// Error for an unknown time zone.
#[derive(Debug, Error)]
#[error(
    "--available: TZ names no time zone ({0}); expected a name such as TZ=Europe/Berlin, or TZ=UTC"
)]
pub struct TimeZoneError(jiff::Error);

/// Starts to measure the GPU periodically. Returns a channel with the current values, and the
/// handle of the task.
pub(crate) async fn watch(
    probe: Probe,
    policy: OwnerPolicy,
    zone: TimeZone,
    reservations: Reservations,
    host_pressure: HostPressure,
    declared_host_memory: Option<ByteSize>,
) -> (Receiver<GpuStatus>, AbortOnDropHandle<()>) {
    let alone = GpuWatcher::new(probe, policy, zone, reservations);
    let mut watcher = GpuWatcher { host_pressure, declared_host_memory, ..alone };
    let first = watcher.poll();
    log_change(&first.offer);
    let (sender, lent) = watch::channel(first);
    let watching = async move {
        loop {
            let pause = watcher.pause();
            sleep(pause).await;
            let reading = task::spawn_blocking(move || {
                let status = watcher.is_due(watcher.uptime_ms()).then(|| watcher.poll());
                (status, watcher)
            });
            let Ok((status, back)) = reading.await else { return };
            watcher = back;
            let Some(now) = status else { continue };
            sender.send_if_modified(|lent| {
                let changed = lent.offer.availability != now.offer.availability;
                if changed {
                    log_change(&now.offer);
                }
                *lent = now;
                changed
            });
        }
    };
    (lent, AbortOnDropHandle::new(tokio::spawn(watching)))
}

fn log_change(offer: &Offer) {
    let name = &offer.gpu.name;
    match offer.availability.reason(now_ms()) {
        None => info!("GPU {name} is available"),
        Some(why) if matches!(offer.availability, Availability::Owner { .. }) => {
            info!(
                "GPU {name} is unavailable: {why}; jobs wait, unless you restart with --owner-first off"
            );
        }
        Some(why) => info!("GPU {name} is unavailable: {why}"),
    }
}

#[cfg(test)]
mod tests;
