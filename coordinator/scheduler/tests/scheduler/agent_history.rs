//! Hours, incidents and news of agents.

use fleetune_scheduler::documented_limits::{AGENT_DAYS_MIN, AGENT_INCIDENTS_MAX, AGENT_WEEKS_MAX};
use fleetune_scheduler::state::agent_records::needs_records;
use fleetune_scheduler::state::agent_records::news::agent_news;
use fleetune_scheduler::state::agent_records::report::agent_histories;
use fleetune_scheduler::state::log::record_change::{AgentStanding, RecordChange};
use fleetune_scheduler::state::{ClockReading, Command, State};
use fleetune_shared::agent_history::{AgentHistoryQuery, AgentTime, IncidentKind, MachineHistory};
use fleetune_shared::{Availability, Day, Offer, UsageFilter};
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use crate::scenario::{Fleet, LEASE_MS, gpu, name, needs, offer};

const HOUR: u64 = 3_600_000;
/// A Friday.
const TODAY: Day = Day(20_000);

/// Returns a fleet whose agent `desk` has a history from the start of [`TODAY`].
fn fleet_with(offer: Offer) -> Fleet {
    let mut fleet = Fleet::new();
    (fleet.now_ms, fleet.stopwatch) = (TODAY.start_ms(), Some((1, 0)));
    fleet.join_with("desk", offer, &[]);
    assert!(needs_records(&fleet.state));
    assert!(serde_json::json!(fleet.state).get("agent_records").is_none());
    operate(&mut fleet, RecordChange::Begin);
    assert!(!needs_records(&fleet.state));
    fleet
}

fn reading(fleet: &Fleet) -> ClockReading {
    let (id, elapsed_ms) = fleet.stopwatch.unwrap();
    ClockReading::new(id, elapsed_ms, fleet.now_ms)
}

fn operate(fleet: &mut Fleet, change: RecordChange) {
    let entry = fleet.state.decide(Command::AgentRecords(change)).timed(Some(reading(fleet)));
    assert!(fleet.state.apply_entry(entry).reply.is_ok());
}

fn pass(fleet: &mut Fleet, ms: u64) {
    fleet.wait(ms);
    fleet.settle();
}

fn set(fleet: &mut Fleet, availability: Availability) {
    let offer = Offer { availability, ..fleet.state.agent(&name("desk")).unwrap().offer.clone() };
    fleet.apply(Command::Offer { agent: name("desk"), offer });
}

/// Steps the date, after a restart from a snapshot or within a term.
fn step(fleet: &mut Fleet, hours: i64, restarts: bool) {
    fleet.apply(Command::Clock { now_ms: fleet.now_ms });
    if restarts {
        let read: State =
            serde_json::from_str(&serde_json::to_string(&fleet.state).unwrap()).unwrap();
        assert_eq!(read, fleet.state);
        fleet.stopwatch = fleet.stopwatch.map(|(id, _)| (id + 1, 0));
    }
    fleet.now_ms = fleet.now_ms.saturating_add_signed(hours * HOUR as i64);
    fleet.liveness.move_times(hours * HOUR as i64);
    fleet.apply(Command::Clock { now_ms: fleet.now_ms });
}

fn history_since(fleet: &Fleet, since_ms: u64, by_week: bool) -> MachineHistory {
    let query = AgentHistoryQuery { agent: Some(name("desk")), since_ms, by_week };
    agent_histories(&fleet.state.at(&reading(fleet)), &query).unwrap().remove(0)
}

fn history(fleet: &Fleet) -> MachineHistory {
    history_since(fleet, 0, false)
}

fn sum(time: AgentTime) -> u64 {
    time.offered_ms() + time.owner_ms + time.drained_ms + time.faulty_ms + time.offline_ms
}

fn usage_ms(fleet: &Fleet) -> u64 {
    let report = fleet.state.at(&reading(fleet)).usage_report(UsageFilter::default(), fleet.now_ms);
    report.rows.iter().map(|row| row.gpu_ms).sum()
}

fn standings(fleet: &Fleet) -> Vec<AgentStanding> {
    agent_news(&fleet.state, fleet.now_ms).iter().map(|news| news.standing).collect()
}

#[test]
fn each_hour_has_one_condition_and_jobs_that_share_count_once() {
    let mut fleet = fleet_with(offer(10.0));
    pass(&mut fleet, HOUR);
    let jobs = [fleet.submit(needs(2.0)), fleet.submit(needs(2.0))];
    fleet.settle();
    fleet.apply(Command::Drain { agent: name("desk"), draining: true });
    pass(&mut fleet, 2 * HOUR);
    for job in jobs {
        fleet.finish(job);
    }
    pass(&mut fleet, 3 * HOUR);
    set(&mut fleet, Availability::OffHours { hours: "Sat".into(), available_at_ms: None });
    pass(&mut fleet, 4 * HOUR);
    set(&mut fleet, Availability::DriverError { xid: 48 });
    pass(&mut fleet, 5 * HOUR);
    fleet.disconnect("desk");
    pass(&mut fleet, 10 * HOUR);
    let expected = AgentTime {
        idle_ms: HOUR,
        jobs_ms: 2 * HOUR,
        booked_ms: 0,
        drained_ms: 3 * HOUR,
        owner_ms: 4 * HOUR,
        faulty_ms: 5 * HOUR,
        offline_ms: 10 * HOUR,
    };
    let history = history(&fleet);
    assert_eq!((history.total, usage_ms(&fleet)), (expected, 4 * HOUR));
    assert_eq!(Vec::from_iter(history.periods.iter().map(|it| sum(it.time))), [Day::MS, HOUR]);
    assert_eq!(history.known_since_ms, Some(TODAY.start_ms()));
    let kinds = Vec::from_iter(history.incidents.iter().map(|it| it.kind));
    assert_eq!(kinds, [IncidentKind::GpuError, IncidentKind::Disappeared]);
}

#[test]
#[ignore = "slow"]
fn the_hours_add_up_to_the_measured_time_and_agree_with_usage() {
    for seed in 0..20 {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let mut fleet = fleet_with(gpu(10.0));
        let mut passed_ms = 0;
        // Usage also counts an attempt that outlives a coordinator, so only odd seeds step the date.
        let has_steps = seed % 2 == 1;
        for _ in 0..100 {
            let is_on = random.next_u32().is_multiple_of(3);
            let job = fleet.state.jobs_on(&name("desk")).next().map(|job| job.id);
            match (random.next_u32() % 10, job) {
                (0, _) => _ = fleet.submit(needs(2.0)),
                (1, Some(job)) => fleet.finish(job),
                (2, Some(job)) => fleet.fault(job, "disk full"),
                (3, _) => _ = fleet.apply(Command::Drain { agent: name("desk"), draining: is_on }),
                (4, _) => _ = fleet.apply(Command::Pause { agent: name("desk"), paused: is_on }),
                (5, _) => set(&mut fleet, Availability::DriverError { xid: 79 }),
                (6, _) => {
                    fleet.disconnect("desk");
                    pass(&mut fleet, 2 * LEASE_MS);
                    passed_ms += 2 * LEASE_MS;
                }
                (7, _) if has_steps => {
                    step(&mut fleet, i64::from(random.next_u32() % 200) - 100, is_on);
                }
                _ => _ = fleet.join_with("desk", gpu(10.0), &[]),
            }
            let ms = random.next_u64() % (3 * HOUR);
            pass(&mut fleet, ms);
            passed_ms += ms;
            let total = history(&fleet).total;
            assert_eq!(sum(total), passed_ms, "seed {seed}");
            assert!(has_steps || total.jobs_ms == usage_ms(&fleet), "seed {seed}");
        }
    }
}

#[test]
fn the_hours_of_a_clock_that_was_years_ahead_return_with_it() {
    for restarts in [false, true] {
        let mut fleet = fleet_with(gpu(10.0));
        for hours in [24_000, -24_000] {
            pass(&mut fleet, HOUR);
            step(&mut fleet, hours, restarts);
        }
        let periods = history(&fleet).periods;
        let days = Vec::from_iter(periods.iter().map(|it| (it.start_ms, it.time.idle_ms)));
        assert_eq!(days, [(TODAY.start_ms(), 2 * HOUR)]);
    }
}

#[test]
fn a_backoff_is_faulty_time_until_it_ends() {
    let mut fleet = fleet_with(offer(10.0));
    let jobs = [fleet.submit(needs(2.0)), fleet.submit(needs(2.0))];
    fleet.settle();
    for job in jobs {
        fleet.fault(job, "disk full\nbacktrace");
        fleet.apply(Command::Cancel { job, now_ms: fleet.now_ms });
    }
    assert_eq!(standings(&fleet), [AgentStanding::Faulty]);
    pass(&mut fleet, 30_000);
    pass(&mut fleet, 5_000);
    let MachineHistory { total, incidents, .. } = history(&fleet);
    assert_eq!((total.faulty_ms, total.idle_ms), (30_000, 5_000));
    assert_eq!(
        (incidents[1].kind, &incidents[1].jobs[..]),
        (IncidentKind::MachineFault, &jobs[1..])
    );
    assert_eq!(incidents[1].message, "disk full");
}

#[test]
fn years_of_history_have_a_bounded_size() {
    let mut fleet = fleet_with(gpu(10.0));
    for xid in 0..800 {
        set(&mut fleet, Availability::DriverError { xid });
        pass(&mut fleet, 8 * HOUR);
        set(&mut fleet, Availability::Available);
        pass(&mut fleet, 16 * HOUR);
    }
    let all = history(&fleet);
    let weeks = all.periods.iter().filter(|period| period.days == 7).count();
    assert_eq!((weeks, all.incidents.len()), (AGENT_WEEKS_MAX, AGENT_INCIDENTS_MAX));
    assert!((AGENT_DAYS_MIN..AGENT_DAYS_MIN + 7).contains(&(all.periods.len() - weeks)));
    assert!(all.lacks_incidents);
    assert_eq!(sum(all.total), fleet.now_ms - all.known_since_ms.unwrap());
    let by_week = history_since(&fleet, all.since_ms, true);
    assert_eq!(by_week.total, all.total);
    assert!(by_week.periods.iter().all(|it| it.days == 7 && Day::of(it.start_ms).0 % 7 == 4));
    let within = history_since(&fleet, all.periods[1].start_ms + Day::MS, false);
    assert_eq!(within.since_ms, all.periods[1].start_ms);
    assert!(serde_json::json!(fleet.state)["agent_records"].to_string().len() < 10_000);
    fleet.apply(Command::Forget { agent: name("desk"), now_ms: fleet.now_ms });
    fleet.join("desk", 10.0, &[]);
    assert!(history(&fleet).periods.is_empty());
}

#[test]
fn a_lost_agent_is_news_once_and_a_stopped_one_is_not() {
    let mut fleet = fleet_with(gpu(10.0));
    let job = fleet.submit(needs(2.0));
    fleet.settle();
    fleet.disconnect("desk");
    pass(&mut fleet, HOUR);
    assert_eq!(agent_news(&fleet.state, fleet.now_ms)[0].jobs, [job]);
    fleet.apply(Command::Cancel { job, now_ms: fleet.now_ms });
    for standing in [AgentStanding::Gone, AgentStanding::Well] {
        assert_eq!(standings(&fleet), [standing]);
        operate(&mut fleet, RecordChange::Notified { agents: vec![name("desk")], standing });
        step(&mut fleet, 1, true);
        assert!(standings(&fleet).is_empty());
        fleet.join_with("desk", gpu(10.0), &[]);
    }
    let offer = Offer { vram_bytes_foreign: gpu(10.0).gpu.vram_bytes_total, ..gpu(10.0) };
    fleet.apply(Command::Offer { agent: name("desk"), offer });
    fleet.disconnect("desk");
    pass(&mut fleet, HOUR);
    assert!(standings(&fleet).is_empty());
    let history = history(&fleet);
    assert_eq!((history.incidents.len(), history.total.offline_ms), (1, 2 * HOUR));
}
