//! Tests with simulated time.

use std::time::Duration;

use fleetune_shared::{ByteSize, Telemetry};
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, ZonedDateTime};

use super::*;
use crate::probe::ForeignProcess;

const MIB: u64 = 1 << 20;

/// Policy under test, with a simulated clock.
struct Day {
    monitor: AvailabilityPolicy,
    now: ZonedDateTime,
    uptime_ms: u64,
}

impl Day {
    /// Starts on Monday at noon. The owner counts as away after ten minutes.
    fn new(change: impl FnOnce(&mut OwnerPolicy)) -> Self {
        let noon: DateTime = "2026-03-02T12:00".parse().unwrap();
        let mut policy = OwnerPolicy::default();
        change(&mut policy);
        let now = noon.to_zoned_datetime(TimeZone::UTC).unwrap();
        Self { monitor: AvailabilityPolicy::new(policy), now, uptime_ms: 3_600_000 }
    }

    fn ms(&self) -> u64 {
        self.now.timestamp().as_millisecond().unsigned_abs()
    }

    /// Returns the decision for a measurement `seconds` later.
    fn after(&mut self, seconds: i64, snapshot: &GpuSnapshot) -> Availability {
        self.after_with(seconds, Ok(snapshot.clone()), None)
    }

    fn after_with(
        &mut self,
        seconds: i64,
        gpu: Result<GpuSnapshot, String>,
        input_ago_ms: Option<u64>,
    ) -> Availability {
        self.now += SignedDuration::from_secs(seconds);
        self.uptime_ms += seconds.unsigned_abs() * 1000;
        let now = ClockReading { wall: self.now.clone(), uptime_ms: self.uptime_ms };
        let gpu = gpu.map(|snapshot| Measurement { snapshot, ..Measurement::default() });
        self.monitor.decide(&Observation { gpu, input_ago_ms, host_pressure: None }, &now)
    }

    /// Changes the wall clock, but not the monotonic clock.
    fn set_clock(&mut self, seconds: i64) {
        self.now += SignedDuration::from_secs(seconds);
    }
}

/// Returns the state of a GPU with these processes: ID, name and memory in MiB.
fn gpu(programs: &[(u32, &str, u64)]) -> GpuSnapshot {
    let foreign = |(pid, name, mib): &(u32, &str, u64)| ForeignProcess {
        pid: *pid,
        name: Some((*name).to_owned()),
        vram_bytes: Some(ByteSize(mib * MIB)),
    };
    GpuSnapshot {
        vram_bytes_foreign: Some(ByteSize(programs.iter().map(|p| p.2 * MIB).sum())),
        foreign_processes: programs.iter().map(foreign).collect(),
        lists_processes: true,
        ..GpuSnapshot::default()
    }
}

fn foreign_programs(
    name: &str,
    count: u32,
    mib: u64,
    available_at_ms: Option<u64>,
) -> Availability {
    let vram_bytes = ByteSize(mib * MIB);
    let activity = OwnerActivity::Programs { name: Some(name.into()), count, vram_bytes };
    Availability::Owner { activity, available_at_ms }
}

#[test]
fn gpu_is_unavailable_until_the_owner_was_idle_long_enough() {
    let mut day = Day::new(|_| {});
    let (empty, blender) = (gpu(&[]), gpu(&[(7, "blender", 6 * 1024)]));
    assert_eq!(day.after(0, &empty), Availability::Available);
    let in_use = foreign_programs("blender", 1, 6 * 1024, None);
    assert_eq!(day.after(1, &blender), in_use);
    let available_at_ms = day.ms() + 600_000;
    // A short pause between two renderings is not reported.
    assert_eq!(day.after(30, &empty), in_use);
    assert_eq!(
        day.after(31, &empty),
        foreign_programs("blender", 1, 6 * 1024, Some(available_at_ms))
    );
    assert_eq!(
        day.after(538, &empty),
        foreign_programs("blender", 1, 6 * 1024, Some(available_at_ms))
    );
    assert_eq!(day.after(1, &empty), Availability::Available);
}

#[test]
fn setting_the_clock_does_not_change_availability() {
    let (empty, blender) = (gpu(&[]), gpu(&[(7, "blender", 6 * 1024)]));
    for step in [-7 * 86_400, 7 * 86_400] {
        let mut day = Day::new(|_| {});
        day.after(0, &blender);
        day.set_clock(step);
        let available_at_ms = Some(day.ms() + 600_000);
        assert_eq!(
            day.after(120, &empty),
            foreign_programs("blender", 1, 6 * 1024, available_at_ms)
        );
        assert_eq!(
            day.after(479, &empty),
            foreign_programs("blender", 1, 6 * 1024, available_at_ms)
        );
        assert_eq!(day.after(1, &empty), Availability::Available);
    }
}

#[test]
fn small_changes_are_reported_once() {
    let mut day = Day::new(|_| {});
    let reported = day.after(0, &gpu(&[(7, "blender", 4000)]));
    assert_eq!(day.after(1, &gpu(&[(7, "blender", 4200)])), reported);
    assert_eq!(
        day.after(1, &gpu(&[(7, "blender", 4300)])),
        foreign_programs("blender", 1, 4300, None)
    );
    let two = gpu(&[(7, "blender", 4300), (8, "game", 5000)]);
    assert_eq!(day.after(1, &two), foreign_programs("game", 2, 9300, None));
}

#[test]
fn a_desktop_is_baseline_until_it_grows() {
    let mut day = Day::new(|_| {});
    let desktop = gpu(&[(1, "Xorg", 700), (2, "gnome-shell", 400)]);
    assert_eq!(day.after(0, &desktop), Availability::Available);
    assert_eq!(
        day.after(1, &gpu(&[(1, "Xorg", 1200), (2, "gnome-shell", 400)])),
        Availability::Available
    );
    let grown = gpu(&[(1, "Xorg", 1300), (2, "gnome-shell", 400)]);
    assert_eq!(day.after(1, &grown), foreign_programs("Xorg", 1, 1300, None));
    // A new process with the ID of a former baseline process is not a baseline process.
    let mut day = Day::new(|_| {});
    day.after(0, &desktop);
    day.after(1, &gpu(&[]));
    assert_eq!(day.after(1, &gpu(&[(1, "game", 700)])), foreign_programs("game", 1, 700, None));
}

#[test]
fn active_user_at_start_is_not_baseline() {
    let mut day = Day::new(|_| {});
    assert_eq!(
        day.after(0, &gpu(&[(7, "blender", 2000)])),
        foreign_programs("blender", 1, 2000, None)
    );
}

#[test]
fn load_has_to_last() {
    let mut day = Day::new(|_| {});
    let busy = |percent| GpuSnapshot { load_percent: Some(percent), ..gpu(&[]) };
    assert_eq!(day.after(0, &busy(90)), Availability::Available);
    assert_eq!(day.after(2, &busy(90)), Availability::Available);
    assert_eq!(day.after(0, &busy(25)), Availability::Available);
    assert_eq!(day.after(2, &busy(90)), Availability::Available);
    let activity = OwnerActivity::Load { percent: 80 };
    assert_eq!(day.after(3, &busy(80)), Availability::Owner { activity, available_at_ms: None });
}

#[test]
fn input_counts_as_owner_activity_if_enabled() {
    let mut day = Day::new(|policy| policy.triggers.input = true);
    let typed = Some(500_000);
    let before = Availability::Owner {
        activity: OwnerActivity::Input,
        available_at_ms: Some(day.ms() + 100_000),
    };
    assert_eq!(day.after_with(0, Ok(gpu(&[])), typed), before);
    let now = Some(0);
    let typing = Availability::Owner { activity: OwnerActivity::Input, available_at_ms: None };
    assert_eq!(day.after_with(0, Ok(gpu(&[])), now), typing);
    assert_eq!(day.after_with(600, Ok(gpu(&[])), Some(600_000)), Availability::Available);

    let mut day = Day::new(|_| {});
    assert_eq!(day.after_with(0, Ok(gpu(&[])), now), Availability::Available);
}

#[test]
fn a_busy_gpu_is_open_if_the_owner_disables_its_signs() {
    let mut day = Day::new(|policy| policy.triggers = ActivityTriggers::OFF);
    let busy = GpuSnapshot { load_percent: Some(100), ..gpu(&[(7, "blender", 6000)]) };
    day.after(0, &busy);
    assert_eq!(day.after(60, &busy), Availability::Available);
}

#[test]
fn a_hot_gpu_has_to_cool_down_well_and_for_a_while() {
    let mut day = Day::new(|policy| policy.celsius_max = Some(85));
    let at = |celsius| {
        let telemetry = Some(Telemetry { celsius: Some(celsius), ..Telemetry::default() });
        GpuSnapshot { telemetry, celsius_slowdown: Some(98), ..gpu(&[]) }
    };
    let hot = |celsius| Availability::TooHot { celsius, celsius_max: 85 };
    assert_eq!(day.after(0, &at(85)), Availability::Available);
    assert_eq!(day.after(1, &at(86)), hot(86));
    assert_eq!(day.after(1, &at(88)), hot(86), "a change of two degrees is not reported");
    assert_eq!(day.after(1, &at(81)), hot(81));
    assert_eq!(day.after(600, &at(81)), hot(81), "not cool enough");
    assert_eq!(day.after(1, &at(80)), hot(81));
    assert_eq!(day.after(59, &at(78)), hot(78));
    assert_eq!(day.after(1, &at(78)), Availability::Available);
    // Without a limit of the owner, the driver's limit applies.
    let mut day = Day::new(|_| {});
    assert_eq!(day.after(0, &at(98)), Availability::Available);
    assert_eq!(day.after(1, &at(99)), Availability::TooHot { celsius: 99, celsius_max: 98 });
}

#[test]
fn hours_open_and_close_the_gpu() {
    let mut day = Day::new(|policy| policy.hours = Some("Mon-Fri 19:00-08:00".parse().unwrap()));
    let hours = "Mon-Fri 19:00-08:00".to_owned();
    let off = Availability::OffHours { hours, available_at_ms: Some(day.ms() + 7 * 3_600_000) };
    assert_eq!(day.after(0, &gpu(&[])), off);
    assert_eq!(day.after(3600, &gpu(&[])), off, "the same until it opens");
    assert_eq!(day.after(6 * 3600, &gpu(&[])), Availability::Available);
}

#[test]
fn driver_error_persists_and_eviction_has_precedence() {
    let mut day = Day::new(|_| {});
    let failed = GpuSnapshot { xid: Some(48), ..gpu(&[]) };
    assert_eq!(day.after(0, &failed), Availability::DriverError { xid: 48 });
    let blender = GpuSnapshot { xid: Some(48), ..gpu(&[(7, "blender", 6000)]) };
    assert_eq!(day.after(1, &blender), foreign_programs("blender", 1, 6000, None));
    let gone = Availability::GpuLost { error: "lost".into() };
    assert_eq!(day.after_with(1, Err("lost".into()), None), gone);
    assert_eq!(day.after(601, &gpu(&[])), Availability::DriverError { xid: 48 });
}

#[test]
fn a_gpu_that_was_gone_is_open_when_it_answers() {
    let mut day = Day::new(|_| {});
    assert_eq!(day.after(0, &gpu(&[])), Availability::Available);
    assert!(!day.after_with(1, Err("lost".into()), None).is_available());
    assert_eq!(day.after(1, &gpu(&[])), Availability::Available);
}

#[test]
fn zero_idle_time_is_allowed() {
    let mut day = Day::new(|policy| policy.idle_after = Duration::ZERO);
    assert!(!day.after(0, &gpu(&[(7, "blender", 6000)])).is_available());
    assert_eq!(day.after(1, &gpu(&[])), Availability::Available);
}

#[test]
fn on_a_bookable_gpu_load_hides_neither_input_nor_off_hours() {
    let mut day = Day::new(|policy| {
        policy.triggers.input = true;
        policy.hours = Some("Mon-Fri 08:00-13:00".parse().unwrap());
    });
    day.monitor.is_bookable = true;
    let busy = GpuSnapshot { load_percent: Some(90), ..GpuSnapshot::default() };
    let by = |activity| Availability::Owner { activity, available_at_ms: None };
    day.after(1, &busy);
    assert_eq!(day.after(5, &busy), by(OwnerActivity::Load { percent: 90 }));
    assert_eq!(day.after_with(1, Ok(busy.clone()), Some(0)), by(OwnerActivity::Input));
    assert!(matches!(day.after(3600, &busy), Availability::OffHours { .. }));
}
