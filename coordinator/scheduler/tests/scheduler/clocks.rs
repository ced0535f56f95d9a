//! Ages, limits, usage and tokens across outages and steps of the date.

use fleetune_scheduler::state::{AccessChange, ClockReading, Command, State};
use fleetune_shared::{Attempt, Day, JobId, Limits, RequestId, UsageFilter};

use crate::scenario::{Fleet, is_queued, needs};
use crate::sweep::spec;

const HOUR: u64 = 3_600_000;
const DAY: u64 = 24 * HOUR;
const TODAY: Day = Day(20_000);
const STEPS_IN_HOURS: [i64; 8] = [1, -1, 60, -60, 480, -480, 9_000, -9_000];

/// Returns a fleet with a limit of 12 hours, and a job that has run for 2.
fn fleet(stopwatch: Option<(u64, u64)>) -> (Fleet, JobId) {
    let mut fleet = Fleet::new();
    (fleet.now_ms, fleet.stopwatch) = (TODAY.start_ms(), stopwatch);
    fleet.join("desk", 10.0, &[]);
    fleet.limit(None, Limits { job_ms_max: Some(12 * HOUR), ..Limits::default() });
    let job = fleet.submit(needs(6.0));
    fleet.settle();
    fleet.start(job);
    pass(&mut fleet, 2 * HOUR);
    (fleet, job)
}

fn timed_fleet() -> (Fleet, JobId) {
    fleet(Some((1, 0)))
}

fn pass(fleet: &mut Fleet, ms: u64) {
    fleet.wait(ms);
    fleet.settle();
}

fn set_clock(fleet: &mut Fleet, hours: i64) {
    fleet.now_ms = fleet.now_ms.saturating_add_signed(hours * HOUR as i64);
    fleet.liveness.move_times(hours * HOUR as i64);
    fleet.settle();
}

/// Starts a leader from a snapshot, with a clock that shows so many hours more.
fn restart(fleet: &mut Fleet, hours: i64) {
    let read: State = serde_json::from_slice(&serde_json::to_vec(&fleet.state).unwrap()).unwrap();
    assert_eq!(read, fleet.state);
    fleet.stopwatch = Some((fleet.stopwatch.map_or(0, |(id, _)| id + 1), 0));
    set_clock(fleet, hours);
}

fn every_step() -> impl Iterator<Item = (fn(&mut Fleet, i64), i64)> {
    [set_clock, restart].into_iter().flat_map(|step| STEPS_IN_HOURS.map(|hours| (step, hours)))
}

fn usage_ms(fleet: &Fleet, until: Option<Day>) -> u64 {
    let filter = UsageFilter { since: Day(0), until, user: None };
    fleet.state.usage_report(filter, fleet.now_ms).rows.iter().map(|row| row.gpu_ms).sum()
}

/// Asserts that the result of the only job is exactly 7 days old after `ms`.
#[track_caller]
fn assert_a_week_old_in(fleet: &mut Fleet, ms: u64) {
    let ended_ms = fleet.job(JobId(1)).ended_ms.unwrap();
    pass(fleet, ms);
    assert_eq!(fleet.state.age_ms(ended_ms), 7 * DAY);
}

#[test]
fn no_step_of_the_date_brings_a_limit_closer_or_puts_it_off() {
    for (step, hours) in every_step() {
        let (mut fleet, job) = timed_fleet();
        step(&mut fleet, hours);
        fleet.join("desk", 10.0, &[(job, Attempt(1))]);
        pass(&mut fleet, 10 * HOUR - 1);
        assert!(fleet.job(job).stop.is_none(), "{hours}");
        pass(&mut fleet, 1);
        assert!(fleet.job(job).stop.is_some(), "{hours}");
        fleet.release(job);
        assert_eq!(usage_ms(&fleet, None), 12 * HOUR, "{hours}");
    }
}

#[test]
fn an_attempt_that_a_power_cut_ends_is_charged_on_the_day_that_it_ran() {
    let (mut fleet, job) = timed_fleet();
    restart(&mut fleet, 60);
    restart(&mut fleet, 1);
    fleet.wait(5_000);
    fleet.join("desk", 10.0, &[]);
    assert!(is_queued(fleet.job(job)) && fleet.job(job).stop.is_none());
    assert_eq!([None, Some(TODAY)].map(|until| usage_ms(&fleet, until)), [2 * HOUR; 2]);
}

#[test]
fn a_lost_attempt_ends_at_its_last_sign_of_life() {
    let (mut fleet, job) = timed_fleet();
    fleet.disconnect("desk");
    pass(&mut fleet, HOUR);
    assert!(is_queued(fleet.job(job)));
    assert_eq!([fleet.job(job).gpu_ms(fleet.now_ms), usage_ms(&fleet, None)], [2 * HOUR; 2]);
}

#[test]
fn an_attempt_that_outlives_the_coordinator_is_charged_as_its_agent_has_measured() {
    for (reported, charged) in [(5 * HOUR, 5 * HOUR), (0, 2 * HOUR), (u64::MAX, 62 * HOUR)] {
        let (mut fleet, job) = timed_fleet();
        restart(&mut fleet, 60);
        fleet.ran_ms.insert(job, reported);
        fleet.join("desk", 10.0, &[(job, Attempt(1))]);
        fleet.finish(job);
        assert_eq!(usage_ms(&fleet, None), charged);
    }
}

#[test]
fn a_late_entry_of_an_earlier_term_does_not_end_the_charge_of_an_attempt() {
    let (mut fleet, job) = timed_fleet();
    let late = ClockReading::new(1, 2 * HOUR, fleet.now_ms);
    restart(&mut fleet, 0);
    fleet.join("desk", 10.0, &[(job, Attempt(1))]);
    let entry = fleet.state.decide(Command::Clock { now_ms: fleet.now_ms });
    fleet.state.apply_entry(entry.timed(Some(late)));
    fleet.settle();
    pass(&mut fleet, 3 * HOUR);
    fleet.finish(job);
    assert_eq!(usage_ms(&fleet, None), 5 * HOUR);
}

#[test]
fn no_step_of_the_date_spends_the_budget_of_a_sweep() {
    let sweep = spec("{budget: {gpu_hours: 2.5}, parameters: {seed: [1]}}");
    for (step, hours) in every_step() {
        let (mut fleet, first) = timed_fleet();
        fleet.finish(first);
        let (request, spec) = (RequestId("sweep".into()), Box::new(sweep.clone()));
        fleet.apply(Command::StartSweep { request, spec, now_ms: fleet.now_ms }).reply.unwrap();
        fleet.settle();
        let spent_ms = |it: &Fleet| it.state.gpu_ms(it.state.sweeps().next().unwrap(), it.now_ms);
        let trial = JobId(2);
        fleet.start(trial);
        pass(&mut fleet, HOUR);
        step(&mut fleet, hours);
        assert_eq!(spent_ms(&fleet), HOUR, "{hours}");
        fleet.join("desk", 10.0, &[(trial, Attempt(1))]);
        pass(&mut fleet, HOUR);
        step(&mut fleet, hours);
        fleet.join("desk", 10.0, &[]);
        assert_eq!(spent_ms(&fleet), 2 * HOUR, "{hours}: after the attempt was lost");
    }
}

#[test]
fn a_result_ages_under_a_clock_that_is_set_all_the_time() {
    for step_ms in [2_000, -2_000] {
        let (mut fleet, job) = timed_fleet();
        fleet.finish(job);
        let mut dates = Vec::new();
        for _ in 0..1_500 {
            dates.push(fleet.now_ms);
            fleet.wait(HOUR);
            fleet.now_ms = fleet.now_ms.saturating_add_signed(step_ms);
            fleet.settle();
        }
        for (date_ms, hours) in dates.iter().rev().zip(1..).step_by(7) {
            let age_ms = fleet.state.age_ms(*date_ms);
            assert!(((hours - 1) * HOUR..=hours * HOUR).contains(&age_ms), "{hours}: {age_ms}");
        }
    }
}

#[test]
fn a_result_ages_by_measured_time_also_if_its_date_was_wrong() {
    for (step, hours) in every_step() {
        let (mut fleet, job) = timed_fleet();
        step(&mut fleet, -hours);
        fleet.finish(job);
        pass(&mut fleet, 3 * DAY);
        step(&mut fleet, hours);
        assert_a_week_old_in(&mut fleet, 4 * DAY);
    }
}

#[test]
fn no_series_of_steps_makes_a_date_older_than_it_is() {
    let (mut fleet, job) = timed_fleet();
    fleet.finish(job);
    let (steps, mut dates) = (Vec::from_iter(every_step()), Vec::new());
    for seed in 0..=u8::MAX {
        dates.push(fleet.now_ms);
        let (step, hours) = steps[usize::from(blake3::hash(&[seed]).as_bytes()[0]) % steps.len()];
        step(&mut fleet, hours);
        pass(&mut fleet, HOUR);
        for (date_ms, hours) in dates.iter().rev().zip(1..).step_by(7) {
            assert!(fleet.state.age_ms(*date_ms) <= hours * HOUR, "{seed}");
        }
    }
}

#[test]
fn an_upgrade_keeps_the_age_of_a_result_and_a_restore_resets_it() {
    let (mut fleet, job) = fleet(None);
    fleet.finish(job);
    fleet.wait(3 * DAY);
    fleet.join("desk", 10.0, &[]);
    assert!(serde_json::json!(fleet.state).get("uptime").is_none());
    restart(&mut fleet, 9_000);
    assert_a_week_old_in(&mut fleet, 4 * DAY);
    fleet.state.restart_ages();
    restart(&mut fleet, 840);
    assert_a_week_old_in(&mut fleet, 7 * DAY);
}

#[test]
fn a_token_keeps_its_validity_when_the_clock_is_set_or_corrected() {
    let there_and_back = |fleet: &mut Fleet, hours: i64| {
        restart(fleet, hours);
        set_clock(fleet, -hours);
    };
    for step in [set_clock, there_and_back] {
        for hours in STEPS_IN_HOURS {
            let (mut fleet, _) = timed_fleet();
            let (now_ms, expires_ms) = (fleet.now_ms, fleet.now_ms + HOUR / 2);
            for token_hash in [[1; 32], [2; 32]] {
                let change = AccessChange::AddMemberToken { token_hash, expires_ms };
                fleet.apply(Command::Access { change, now_ms });
            }
            let admits = |fleet: &mut Fleet, token| {
                let change = AccessChange::AdmitMember { token_hash: [token; 32], member: 7 };
                fleet.apply(Command::Access { change, now_ms: fleet.now_ms }).reply.is_ok()
            };
            step(&mut fleet, hours);
            fleet.wait(HOUR / 2 - 1);
            assert!(admits(&mut fleet, 1), "{hours}");
            fleet.wait(2);
            assert!(!admits(&mut fleet, 2), "{hours}");
            set_clock(&mut fleet, -1);
            assert!(!admits(&mut fleet, 2), "{hours}: an expired token stays so");
        }
    }
}
