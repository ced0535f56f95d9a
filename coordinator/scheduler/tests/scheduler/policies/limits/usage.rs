//! Reports of the time on GPUs.

use fleetune_scheduler::state::{Command, State};
use fleetune_shared::{Day, Device, UsageFilter};

use super::run;
use crate::policies::{DAY, HOUR, fleet};
use crate::scenario::{Fleet, gpu, needs, offer};

/// Midnight of a day in 2024.
const START: u64 = 20_000 * DAY;

fn one_gpu() -> Fleet {
    let mut fleet = Fleet::new();
    fleet.now_ms = START;
    fleet.join_with("a", gpu(10.0), &[]);
    fleet
}

/// Returns the hours of all users within days counted from [`START`].
fn hours(fleet: &Fleet, since: u32, until: u32) -> u64 {
    let day = |days| Day(Day::of(START).0 + days);
    let filter = UsageFilter { since: day(since), until: Some(day(until)), user: None };
    let rows = fleet.state.usage_report(filter, fleet.now_ms).rows;
    rows.iter().map(|row| row.gpu_ms).sum::<u64>() / HOUR
}

#[test]
fn hours_are_split_by_day_while_the_job_runs_and_after_its_removal() {
    let mut fleet = one_gpu();
    fleet.wait(22 * HOUR);
    let job = run(&mut fleet, "ann", needs(1.0));
    fleet.wait(29 * HOUR);
    let by_day = |fleet: &Fleet| [0, 1, 2, 3].map(|day| hours(fleet, day, day));
    assert_eq!(by_day(&fleet), [2, 24, 3, 0]);
    fleet.finish(job);
    assert!(fleet.apply(Command::RemoveJobs { jobs: [job].into() }).reply.is_ok());
    fleet.wait(DAY);
    assert_eq!(by_day(&fleet), [2, 24, 3, 0]);
}

#[test]
fn rows_name_user_workstation_and_device() {
    // Agents with names of one length have the same key here.
    let mut fleet = fleet(&[("rack-0", gpu(10.0)), ("rack-1", gpu(10.0)), ("desk-12", offer(9.0))]);
    for user in ["ann", "ann", "bob"] {
        run(&mut fleet, user, needs(1.0));
    }
    fleet.wait(HOUR);
    let rows = |user: Option<&str>| -> Vec<_> {
        let filter = UsageFilter { user: user.map(Into::into), ..UsageFilter::default() };
        let rows = fleet.state.usage_report(filter, fleet.now_ms).rows.into_iter();
        rows.map(|row| (row.user.unwrap(), row.machine, row.device, row.gpu_ms)).collect()
    };
    let ann = ("ann".to_owned(), "rack".to_owned(), Device::Cuda, 2 * HOUR);
    let bob = ("bob".to_owned(), "desk-12".to_owned(), Device::Cpu, HOUR);
    assert_eq!(rows(None), [ann, bob.clone()]);
    assert_eq!(rows(Some("bob")), [bob]);
}

#[test]
fn a_snapshot_without_a_ledger_gets_it_from_its_attempts() {
    let mut fleet = one_gpu();
    let job = run(&mut fleet, "ann", needs(1.0));
    fleet.wait(30 * HOUR);
    fleet.finish(job);
    let mut snapshot = serde_json::to_value(&fleet.state).unwrap();
    snapshot.as_object_mut().unwrap().remove("ledger").unwrap();
    assert_eq!(serde_json::from_value::<State>(snapshot).unwrap(), fleet.state);
    assert_eq!(hours(&fleet, 0, 9), 30);
}

#[test]
fn a_clock_that_is_set_forward_and_back_adds_no_hours_and_loses_none() {
    let mut fleet = one_gpu();
    fleet.limit(None, super::time(9 * HOUR));
    let job = run(&mut fleet, "ann", needs(1.0));
    fleet.wait(2 * HOUR);
    fleet.checkpoint(job, 1);
    fleet.wait(900 * DAY);
    assert_eq!(hours(&fleet, 0, 999), 2, "before the log has the step");
    assert_eq!(super::yields(&fleet.settle()), []);
    fleet.wait(HOUR);
    fleet.finish(job);
    assert_eq!(hours(&fleet, 900, 900), 3);
    fleet.now_ms -= 900 * DAY;
    fleet.settle();
    assert_eq!([hours(&fleet, 0, 0), hours(&fleet, 1, 999)], [3, 0]);
}

#[test]
fn a_clock_that_starts_in_1970_leaves_earlier_days_alone() {
    let mut fleet = one_gpu();
    let job = run(&mut fleet, "ann", needs(1.0));
    fleet.wait(2 * HOUR);
    fleet.finish(job);
    for now_ms in [START + 90 * DAY, HOUR, START + 91 * DAY] {
        fleet.now_ms = now_ms;
        fleet.settle();
    }
    assert_eq!(hours(&fleet, 0, 0), 2);
}
