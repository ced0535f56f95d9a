//! Invariants that hold after any sequence of random events.

mod events;
mod month;
mod run;

use std::cell::RefCell;
use std::collections::BTreeMap;

use fleetune_scheduler::state::agent_records::report::agent_histories;
use fleetune_scheduler::state::bookings::booking::BookingEnding;
use fleetune_scheduler::state::bookings::invariants::check_bookings;
use fleetune_scheduler::state::moves::MoveCause;
use fleetune_scheduler::state::{Entry, State};
use fleetune_scheduler::{list, view};
use fleetune_shared::agent_history::{AgentHistoryQuery, AgentTime};
use fleetune_shared::view::JobFilter;
use fleetune_shared::{Availability, JobId, OwnerActivity, UsageFilter};
use proptest::prelude::*;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};

use crate::scenario::Fleet;
use events::{AGENTS, Event, USERS, event, events_after_move, untimed_event};
use run::{Run, Tally};

/// Things that must happen in some run.
const EXPECTED: [&str; 14] = [
    "a job moves for speed",
    "a booking is refused",
    "a booking expires",
    "a user ends a booking",
    "an owner ends a booking",
    "a booking loses its agent",
    "the date steps during a booking",
    "a history has booked time",
    "a limit is reached with a booking",
    "a name gets another GPU",
    "a name had a drain, a pause or a fault",
    "a temporary agent leaves",
    "a temporary agent is lost",
    "a temporary agent expires",
];

/// Checks that no job has changed after its end, and that none has lost an attempt.
fn check_past(before: &State, state: &State) {
    for job in before.jobs() {
        match state.job(job.id) {
            Some(now) if job.is_final() => assert!(std::ptr::eq(now, job) || now == job),
            Some(now) => assert!(now.attempt >= job.attempt),
            None => assert!(state.was_removed(job.id)),
        }
    }
}

fn check_limits(before: &State, run: &mut Run<'_>) {
    let Fleet { state, now_ms, .. } = &run.fleet;
    let limits = state.limits_of("");
    for job in state.jobs().filter(|job| !job.is_final()) {
        assert!(limits.priority_max.is_none_or(|max| job.priority() <= max));
        let has_time = limits.job_ms_max.is_none_or(|max| job.gpu_ms(*now_ms) < max);
        assert!(has_time || job.stop.is_some());
    }
    let mut is_reached = false;
    for user in USERS {
        let jobs = || state.jobs().filter(|job| job.lease().is_some() && job.spec.user == user);
        let active = || state.open_bookings().filter(|it| it.grant.is_some());
        let bookings = || active().filter(|it| it.asked.user == user);
        let in_use = (jobs().count() + bookings().count()) as u32;
        assert_eq!(state.gpus_in_use(user), in_use);
        // A limit that is lowered takes no GPU away.
        let has_got_one = jobs()
            .any(|job| before.job(job.id).is_none_or(|it| it.attempt != job.attempt))
            || bookings().any(|now| before.booking(now.id).is_none_or(|it| it.grant.is_none()));
        assert!(!has_got_one || limits.gpus_max.is_none_or(|max| in_use <= max));
        is_reached |= bookings().count() > 0 && limits.gpus_max.is_some_and(|max| in_use >= max);
    }
    if is_reached {
        run.count("a limit is reached with a booking");
    }
}

fn check_gpus(Fleet { state, now_ms, .. }: &Fleet) {
    check_bookings(state).unwrap();
    for agent in state.agents() {
        let reserved = state.vram_bytes_reserved(&agent.name);
        assert!(reserved <= agent.offer.gpu.usable().0, "{} has too much reserved", agent.name);
        let Some(booking) = state.booking_on(&agent.name) else { continue };
        assert!(state.jobs().all(|job| job.lease().is_none_or(|it| it.agent != agent.name)));
        assert!(!state.is_temporary(&agent.name));
        let has_owner = matches!(
            agent.offer.availability,
            Availability::Owner { activity: OwnerActivity::Input, .. }
        );
        assert!(!has_owner, "booking {} has not yielded", booking.id);
        let lasted_ms = now_ms - booking.grant.as_ref().unwrap().since_ms;
        assert!(lasted_ms < booking.asked.duration_ms);
        assert!(state.limits_of(&booking.asked.user).job_ms_max.is_none_or(|max| lasted_ms < max));
    }
}

/// Checks that each move leaves its agent, and that no attempt moves twice.
fn check_moves(run: &mut Run<'_>) {
    let moves = run.moves().to_vec();
    for (at, now) in moves.iter().enumerate() {
        assert_ne!(now.from, now.to);
        let mut earlier = moves[..at].iter().filter(|it| it.job == now.job);
        assert!(earlier.clone().all(|it| it.attempt < now.attempt), "{now:?}");
        if earlier.any(|it| it.to == now.to) {
            run.count("a job returns to an earlier target");
        }
        run.count(match now.cause {
            MoveCause::Room { .. } => "a job makes room",
            MoveCause::Speed { .. } => "a job moves for speed",
        });
    }
}

/// Checks that the report has the time of all bookings and jobs, also of removed ones.
fn check_usage(run: &Run<'_>, job_ms: &mut BTreeMap<JobId, u64>) {
    let Fleet { state, now_ms, .. } = &run.fleet;
    job_ms.extend(state.jobs().map(|job| (job.id, job.gpu_ms(*now_ms))));
    let rows = state.usage_report(UsageFilter::default(), *now_ms).rows;
    let expected_ms: u64 = job_ms.values().chain(run.booked_ms.values()).sum();
    assert_eq!(rows.iter().map(|row| row.gpu_ms).sum::<u64>(), expected_ms);
}

/// Checks that the hours of each agent add up to the measured time for which it was listed. The time
/// between two allocations need not count.
fn check_hours(run: &mut Run<'_>) {
    let Some(reading) = run.fleet.reading() else { return };
    let state = run.fleet.state.at(&reading);
    for history in agent_histories(&state, &AgentHistoryQuery::default()).unwrap() {
        let AgentTime { booked_ms, owner_ms, drained_ms, faulty_ms, offline_ms, .. } =
            history.total;
        let sum_ms = history.total.offered_ms() + owner_ms + drained_ms + faulty_ms + offline_ms;
        let listed = run.listed.get(&history.agent).copied().unwrap_or_default();
        let expected = listed.ms - listed.gone_ms..=listed.ms;
        assert!(expected.contains(&sum_ms), "{listed:?}: {history:?}");
        if booked_ms > 0 {
            run.count("a history has booked time");
        }
    }
}

/// Checks that a member gets the same state from a snapshot, and from the log.
fn check_copies(Fleet { state, liveness, log, .. }: &Fleet) {
    let hash = state.hash();
    let read: State = serde_json::from_slice(&serde_json::to_vec(state).unwrap()).unwrap();
    assert_eq!(read.hash(), hash);
    // Equality covers the derived indexes.
    assert_eq!(read, *state);
    let lists = |state: &State| {
        (view::history(state), list::page(state, liveness, &JobFilter::default(), &|_| true))
    };
    assert_eq!(lists(&read), lists(state));

    let mut replayed = State::default();
    for entry in log.as_ref().unwrap() {
        let entry: Entry = serde_json::from_slice(&serde_json::to_vec(entry).unwrap()).unwrap();
        replayed.apply_entry(entry);
    }
    assert_eq!(replayed.hash(), hash);
}

fn count_endings(run: &mut Run<'_>) {
    let state = run.fleet.state.clone();
    for booking in state.ended_bookings().filter(|it| it.grant.is_some()) {
        run.count(match booking.end.as_ref().unwrap().1 {
            BookingEnding::Expired => "a booking expires",
            BookingEnding::EndedBy(_) => "a user ends a booking",
            BookingEnding::Unavailable(_) | BookingEnding::Paused => "an owner ends a booking",
            BookingEnding::AgentLost => "a booking loses its agent",
            BookingEnding::Withdrawn => "a booked GPU is withdrawn",
            BookingEnding::TimeLimit => "a limit ends a booking",
        });
    }
}

fn simulate(is_timed: bool, events: Vec<Event>, tally: &mut Tally) {
    let mut run = Run::new(is_timed, &AGENTS[..2], tally);
    let mut job_ms = BTreeMap::new();
    for event in events {
        let before = run.fleet.state.clone();
        run.play(event);
        check_past(&before, &run.fleet.state);
        check_limits(&before, &mut run);
        check_gpus(&run.fleet);
        check_usage(&run, &mut job_ms);
    }
    check_moves(&mut run);
    check_hours(&mut run);
    check_copies(&run.fleet);
    count_endings(&mut run);
}

/// The seed is fixed. `PROPTEST_CASES` scales the number of runs.
#[test]
fn reservations_never_exceed_a_gpu_and_the_past_never_changes() {
    let runs = prop_oneof![
        1 => (Just(false), prop::collection::vec(untimed_event(), 1..80)),
        2 => (Just(true), prop::collection::vec(event(), 1..120)),
        1 => (Just(true), events_after_move()),
    ];
    let cases = Config::default().cases * 3 / 8;
    let config = Config { cases, failure_persistence: None, ..Config::default() };
    let rng = TestRng::deterministic_rng(RngAlgorithm::ChaCha);
    let tally = RefCell::new(Tally::new());
    let outcome = TestRunner::new_with_rng(config, rng).run(&runs, |(is_timed, events)| {
        simulate(is_timed, events, &mut tally.borrow_mut());
        Ok(())
    });
    if let Err(error) = outcome {
        panic!("{error}");
    }
    let tally = tally.into_inner();
    for what in EXPECTED {
        assert!(tally.contains_key(what), "in no run {what}: {tally:?}");
    }
}
