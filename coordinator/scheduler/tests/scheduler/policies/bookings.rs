//! Bookings of whole GPUs among the jobs.

use fleetune_scheduler::demand::demand;
use fleetune_scheduler::documented_limits::{BOOKING_MS_MAX, ENDED_BOOKINGS_MAX};
use fleetune_scheduler::explain::bookings::booking_views;
use fleetune_scheduler::placement::Policy;
use fleetune_scheduler::placement::bookings::{GRACE_LEASES, plan_bookings};
use fleetune_scheduler::state::agent_records::report::agent_histories;
use fleetune_scheduler::state::bookings::booking::{BookingChange, BookingEnding};
use fleetune_scheduler::state::bookings::invariants::check_bookings;
use fleetune_scheduler::state::bookings::rules::admit_booking;
use fleetune_scheduler::state::lent_hours::has_other_hours;
use fleetune_scheduler::state::log::record_change::RecordChange;
use fleetune_scheduler::state::{Command, Effect, State};
use fleetune_shared::agent_history::{AgentHistoryQuery, AgentTime};
use fleetune_shared::booking::{
    BOOKABLE_LABEL, BookingId, BookingPhase, BookingRequest, BookingView,
};
use fleetune_shared::demand::GpuKind;
use fleetune_shared::lent_hours::{LentHours, LentPeriod};
use fleetune_shared::{
    Availability, ByteSize, Limits, Offer, OwnerActivity, RequestId, UsageFilter,
};

use crate::policies::{DAY, HOUR, MINUTE, fleet};
use crate::scenario::{Fleet, GIB, LEASE_MS, asks, gpu, name, needs, of, offer};
use crate::speed::measure;

pub(crate) fn bookable(offer: Offer) -> Offer {
    Offer { labels: [BOOKABLE_LABEL.to_owned()].into(), ..offer }
}

pub(crate) fn hours(user: &str, hours: u64) -> BookingRequest {
    BookingRequest { user: user.into(), duration_ms: hours * HOUR, ..BookingRequest::default() }
}

fn change(fleet: &mut Fleet, change: BookingChange) {
    fleet.apply_now(Command::Booking(change)).reply.unwrap();
}

pub(crate) fn book(fleet: &mut Fleet, asked: BookingRequest) -> BookingId {
    admit_booking(&fleet.state, &asked).unwrap();
    let last = fleet.state.all_bookings().map(|it| it.id).max();
    let request_id = RequestId(format!("after {last:?}"));
    change(fleet, BookingChange::Request { request_id: request_id.clone(), asked: asked.into() });
    fleet.state.booking_of_request(&request_id).unwrap().id
}

/// Lets the leader decide about jobs and bookings until nothing changes. Jobs come first, so that a
/// plan which took a booking's GPU would show.
fn settle(fleet: &mut Fleet) -> Vec<Effect> {
    let mut effects = Vec::new();
    loop {
        effects.extend(fleet.settle());
        let changes = plan_bookings(&fleet.state, &fleet.liveness, fleet.now_ms, |_| None);
        if changes.is_empty() {
            check_bookings(&fleet.state).unwrap();
            return effects;
        }
        for planned in changes {
            change(fleet, planned);
        }
    }
}

fn view(fleet: &Fleet, id: BookingId) -> BookingView {
    booking_views(&fleet.state, &fleet.liveness, fleet.state.booking(id)).remove(0)
}

fn phase(fleet: &Fleet, id: BookingId) -> BookingPhase {
    view(fleet, id).phase
}

/// Returns a fleet with one GPU, which `ann` has just got for two hours.
fn booked() -> (Fleet, BookingId) {
    let mut fleet = fleet(&[("a", bookable(gpu(10.0)))]);
    fleet.stopwatch = Some((1, 0));
    let id = book(&mut fleet, hours("ann", 2));
    settle(&mut fleet);
    assert_eq!(phase(&fleet, id), BookingPhase::Active);
    (fleet, id)
}

fn report(fleet: &mut Fleet, offer: Offer) {
    assert!(fleet.apply(Command::Offer { agent: name("a"), offer }).reply.is_ok());
}

fn in_use(activity: OwnerActivity) -> Offer {
    let availability = Availability::Owner { activity, available_at_ms: None };
    Offer { availability, vram_bytes_foreign: ByteSize(9 * GIB), ..bookable(gpu(10.0)) }
}

fn programs() -> OwnerActivity {
    OwnerActivity::Programs { name: None, count: 1, vram_bytes: ByteSize(9 * GIB) }
}

#[test]
fn a_request_that_nothing_could_meet_is_refused_with_the_reason() {
    let mut fleet = fleet(&[("a", bookable(gpu(10.0))), ("big", gpu(24.0))]);
    let limits = Limits { job_ms_max: Some(HOUR), priority_max: Some(0), gpus_max: None };
    fleet.limit(Some("bob"), limits);
    for (asked, why) in [
        (BookingRequest { vram_bytes: ByteSize(20 * GIB), ..hours("ann", 1) }, "`a` has 10"),
        (BookingRequest { agent: Some(name("big")), ..hours("ann", 1) }, "--label bookable"),
        (BookingRequest { agent: Some(name("c")), ..hours("ann", 1) }, "does not exist"),
        (BookingRequest { duration_ms: BOOKING_MS_MAX + 1, ..hours("ann", 1) }, "at most 7 days"),
        (BookingRequest { priority: 1, ..hours("bob", 1) }, "above the limit of 0"),
        (hours("bob", 2), "limit of 1 h"),
        (hours("ann", 0), "more than 0 s"),
    ] {
        let refusal = admit_booking(&fleet.state, &asked).unwrap_err();
        assert!(refusal.contains(why), "{refusal}");
    }
}

#[test]
fn a_booking_takes_its_turn_by_age_among_the_jobs_of_its_user() {
    let mut fleet = fleet(&[("a", bookable(gpu(10.0)))]);
    let before = fleet.submit(of("ann", needs(1.0)));
    let id = book(&mut fleet, hours("ann", 2));
    let after = fleet.submit(of("ann", needs(1.0)));
    settle(&mut fleet);
    assert_eq!((fleet.place(before), phase(&fleet, id)), (Some("a"), BookingPhase::Waiting));
    fleet.start(before);
    fleet.finish(before);
    assert_eq!(fleet.explain(after).expected_start_ms, Some(fleet.now_ms + 2 * HOUR));
    settle(&mut fleet);
    assert_eq!((fleet.place(after), phase(&fleet, id)), (None, BookingPhase::Active));
}

#[test]
fn an_urgent_booking_holds_a_shared_gpu_and_preempts_nothing() {
    let mut fleet = fleet(&[("a", bookable(offer(10.0)))]);
    let running = fleet.submit(of("bob", needs(1.0)));
    settle(&mut fleet);
    fleet.start(running);
    fleet.wait(Policy::RUN_MS_MIN);
    let small = fleet.submit(of("bob", needs(1.0)));
    let id = book(&mut fleet, BookingRequest { priority: 5, ..hours("ann", 1) });
    assert_eq!(settle(&mut fleet), []);
    assert_eq!(
        fleet.explain(small).summary,
        "`a` is reserved for booking 1 of `ann`, whose turn has come"
    );
    assert!(view(&fleet, id).waiting.unwrap().contains("waits for the jobs on `a`"));
    fleet.finish(running);
    settle(&mut fleet);
    assert_eq!((fleet.place(small), phase(&fleet, id)), (None, BookingPhase::Active));
}

#[test]
fn a_booked_gpu_gets_no_job_until_the_known_end_in_spite_of_the_bookers_programs() {
    let (mut fleet, id) = booked();
    let end_ms = fleet.now_ms + 2 * HOUR;
    let job = fleet.submit(of("bob", needs(8.0)));
    let (agent, vram_bytes) = (name("a"), ByteSize(8 * GIB));
    assert!(fleet.apply(Command::Assign { job, agent, vram_bytes, now_ms: 0 }).reply.is_err());
    report(&mut fleet, in_use(programs()));
    fleet.wait(HOUR);
    settle(&mut fleet);
    let why = fleet.explain(job);
    assert!(
        why.summary.ends_with("(booking 1 of `ann` has it for another 1 h)"),
        "{}",
        why.summary
    );
    assert_eq!((why.expected_start_ms, view(&fleet, id).end_ms), (Some(end_ms), Some(end_ms)));
    report(&mut fleet, bookable(gpu(10.0)));
    fleet.wait(HOUR);
    settle(&mut fleet);
    assert_eq!(view(&fleet, id).end_reason.as_deref(), Some("its time is over"));
    assert_eq!(fleet.place(job), Some("a"));
}

#[test]
fn a_booking_counts_for_fair_share_and_usage() {
    let (mut fleet, _) = booked();
    let used_ms = |fleet: &Fleet| {
        fleet.state.usage_report(UsageFilter::default(), fleet.now_ms).rows[0].gpu_ms
    };
    let own = fleet.submit(of("ann", needs(1.0)));
    let other = fleet.submit(of("bob", needs(1.0)));
    fleet.wait(HOUR);
    assert_eq!(used_ms(&fleet), HOUR);
    assert_eq!(fleet.state.queue()[0].id, other);
    fleet.wait(HOUR);
    settle(&mut fleet);
    assert_eq!(fleet.state.fair_share_usage("ann", fleet.now_ms), 10 * 1024 * 2 * 3600);
    assert_eq!(
        (fleet.place(own), fleet.place(other), used_ms(&fleet)),
        (None, Some("a"), 2 * HOUR)
    );
}

#[test]
fn a_booking_counts_for_the_limits_of_its_user() {
    let (mut fleet, first) = booked();
    fleet.join_with("b", bookable(gpu(10.0)), &[]);
    fleet.limit(Some("ann"), Limits { gpus_max: Some(1), ..Limits::default() });
    let second = book(&mut fleet, hours("ann", 1));
    let job = fleet.submit(of("ann", needs(1.0)));
    settle(&mut fleet);
    assert_eq!((fleet.place(job), phase(&fleet, second)), (None, BookingPhase::Waiting));
    assert_eq!(view(&fleet, second).expected_start_ms, Some(fleet.now_ms + 2 * HOUR));
    assert_eq!(fleet.explain(job).expected_start_ms, Some(fleet.now_ms + 3 * HOUR));
    fleet.wait(HOUR);
    fleet.limit(Some("ann"), Limits { job_ms_max: Some(HOUR), ..Limits::default() });
    settle(&mut fleet);
    assert!(view(&fleet, first).end_reason.unwrap().contains("limit of hours"));
}

#[test]
fn a_booking_yields_to_the_owner() {
    let off_hours = Availability::OffHours { hours: "Sat-Sun".into(), available_at_ms: None };
    let offers = |offer: Offer| Command::Offer { agent: name("a"), offer };
    for (command, why) in [
        (offers(in_use(OwnerActivity::Input)), "keyboard or mouse"),
        (offers(Offer { availability: off_hours, ..bookable(gpu(10.0)) }), "available Sat-Sun"),
        (offers(gpu(10.0)), "lost the label"),
        (offers(bookable(gpu(8.0))), "another GPU"),
        (Command::Pause { agent: name("a"), paused: true }, "paused"),
    ] {
        let (mut fleet, id) = booked();
        report(&mut fleet, in_use(OwnerActivity::Load { percent: 90 }));
        settle(&mut fleet);
        assert_eq!(phase(&fleet, id), BookingPhase::Active);
        assert!(fleet.apply(command).reply.is_ok());
        settle(&mut fleet);
        assert!(view(&fleet, id).end_reason.unwrap().contains(why), "{why}");
    }
}

#[test]
fn a_booking_outlives_a_short_silence_a_restart_and_an_election() {
    let grace_ms = u64::from(GRACE_LEASES) * LEASE_MS;
    let (mut fleet, id) = booked();
    let next = book(&mut fleet, hours("bob", 1));
    fleet.disconnect("a");
    for _ in 0..2 {
        fleet.wait(grace_ms - LEASE_MS);
        settle(&mut fleet);
        fleet.liveness.last_contact_ms.clear();
        fleet.liveness.leader_since_ms = fleet.now_ms;
    }
    fleet.join_with("a", in_use(programs()), &[]);
    settle(&mut fleet);
    let phases = [id, next].map(|it| phase(&fleet, it));
    assert_eq!(phases, [BookingPhase::Active, BookingPhase::Waiting]);
    fleet.disconnect("a");
    fleet.wait(grace_ms + LEASE_MS);
    settle(&mut fleet);
    assert!(view(&fleet, id).end_reason.unwrap().contains("lost or removed"));
}

#[test]
fn a_step_of_the_date_takes_no_time_from_a_booking() {
    for step_ms in [5 * HOUR, 400 * DAY] {
        let (mut fleet, id) = booked();
        fleet.wait(30 * MINUTE);
        fleet.now_ms += step_ms;
        settle(&mut fleet);
        assert_eq!(view(&fleet, id).end_ms, Some(fleet.now_ms + 90 * MINUTE));
        fleet.now_ms -= step_ms;
        settle(&mut fleet);
        assert_eq!(view(&fleet, id).end_ms, Some(fleet.now_ms + 90 * MINUTE));
    }
}

#[test]
fn a_snapshot_keeps_the_open_bookings_and_the_latest_ended_ones() {
    assert!(serde_json::json!(State::default()).get("bookings").is_none());
    let (mut fleet, active) = booked();
    let waiting = book(&mut fleet, hours("bob", 1));
    for _ in 0..=ENDED_BOOKINGS_MAX {
        let booking = book(&mut fleet, hours("bob", 1));
        change(
            &mut fleet,
            BookingChange::End { booking, ending: BookingEnding::EndedBy("bob".into()) },
        );
    }
    let read: State = serde_json::from_slice(&serde_json::to_vec(&fleet.state).unwrap()).unwrap();
    assert_eq!(read.hash(), fleet.state.hash());
    assert_eq!(Vec::from_iter(read.open_bookings().map(|it| it.id)), [active, waiting]);
    assert_eq!((read.ended_bookings().count(), read.gpus_in_use("ann")), (ENDED_BOOKINGS_MAX, 1));
}

#[test]
fn an_outage_keeps_the_end_and_costs_no_more_than_the_booked_time() {
    let (mut fleet, id) = booked();
    let end_ms = fleet.now_ms + 2 * HOUR;
    let used_ms =
        |state: &State| state.usage_report(UsageFilter::default(), state.clock_ms()).rows[0].gpu_ms;
    (fleet.now_ms, fleet.stopwatch) = (fleet.now_ms + HOUR, Some((2, 0)));
    settle(&mut fleet);
    assert_eq!((view(&fleet, id).end_ms, used_ms(&fleet.state)), (Some(end_ms), HOUR));
    (fleet.now_ms, fleet.stopwatch) = (fleet.now_ms + 3 * DAY, Some((3, 0)));
    assert_eq!(used_ms(&fleet.state.at(&fleet.reading().unwrap())), 2 * HOUR);
    settle(&mut fleet);
    assert_eq!((phase(&fleet, id), used_ms(&fleet.state)), (BookingPhase::Ended, 2 * HOUR));
}

#[test]
fn a_temporary_agent_is_never_booked() {
    let (mut fleet, first) = booked();
    let second = book(&mut fleet, hours("bob", 1));
    fleet.join_in(Some(1), "a", bookable(gpu(10.0)), &[]);
    assert_eq!(phase(&fleet, first), BookingPhase::Ended);
    // The leader may have planned this before the agent joined.
    let start = BookingChange::Start { booking: second, agent: name("a"), location: None };
    assert!(fleet.apply_now(Command::Booking(start)).reply.is_err());
    settle(&mut fleet);
    assert_eq!(phase(&fleet, second), BookingPhase::Waiting);
    let named = BookingRequest { agent: Some(name("a")), ..hours("ann", 1) };
    assert!(admit_booking(&fleet.state, &named).unwrap_err().contains("temporary"));
}

#[test]
fn the_history_of_a_machine_has_booked_hours_also_while_programs_run() {
    let (mut fleet, _) = booked();
    fleet.apply_now(Command::AgentRecords(RecordChange::Begin)).reply.unwrap();
    for offer in [bookable(gpu(10.0)), in_use(programs()), in_use(programs()), gpu(10.0)] {
        report(&mut fleet, offer);
        fleet.wait(HOUR);
        settle(&mut fleet);
    }
    let total = agent_histories(&fleet.state, &AgentHistoryQuery::default()).unwrap()[0].total;
    let expected =
        AgentTime { booked_ms: 2 * HOUR, owner_ms: HOUR, idle_ms: HOUR, ..AgentTime::default() };
    assert_eq!(total, expected);
}

#[test]
fn demand_counts_jobs_beside_bookings_as_the_planner_places_them() {
    let (mut fleet, _) = booked();
    let gpus = |fleet: &Fleet| {
        demand(&fleet.state, &fleet.liveness, &GpuKind::default(), fleet.now_ms).gpus
    };
    fleet.limit(None, Limits { gpus_max: Some(1), ..Limits::default() });
    book(&mut fleet, hours("bob", 1));
    fleet.submit(of("ann", needs(1.0)));
    assert_eq!(gpus(&fleet), 0, "no booking needs a further GPU, and `ann` is at the limit");
    let job = fleet.submit(of("bob", needs(1.0)));
    assert_eq!(gpus(&fleet), 1, "a booking without a GPU does not use the limit");
    let before = fleet.state.clone();
    fleet.join_in(Some(1), "node", gpu(10.0), &[]);
    settle(&mut fleet);
    assert_eq!(fleet.place(job), Some("node"));
    fleet.state = before;
    fleet.join_with("b", bookable(gpu(10.0)), &[]);
    assert_eq!(gpus(&fleet), 0, "the booking of `bob` is about to start");
}

#[test]
fn a_job_overtakes_a_booking_by_an_expected_end_but_not_by_a_time_limit() {
    let mut fleet = fleet(&[("a", bookable(offer(20.0)))]);
    fleet.limit(None, Limits { job_ms_max: Some(10 * HOUR), ..Limits::default() });
    let first = asks(1.0, "max_steps: 10\nper_device_train_batch_size: 1");
    measure(&mut fleet, &["a"], &first, 10_240);
    let running = fleet.submit(needs(10.0));
    settle(&mut fleet);
    book(&mut fleet, BookingRequest { priority: 1, ..hours("ann", 1) });
    // It takes two minutes.
    let brief = fleet.submit(asks(8.0, "max_steps: 100\nper_device_train_batch_size: 1"));
    settle(&mut fleet);
    assert_eq!((fleet.job(running).ends_ms(), fleet.place(brief)), (None, None));
    fleet.start(running);
    fleet.wait(10 * MINUTE);
    fleet.checkpoint(running, 5);
    settle(&mut fleet);
    assert_eq!(fleet.place(brief), Some("a"));
}

/// Lets the agent `a` report that it is lent each day for this many hours from midnight.
fn lend_nightly(fleet: &mut Fleet, length: u64) {
    let night =
        |day: u64| LentPeriod { begin_ms: (day * DAY) as u32, length_ms: (length * HOUR) as u32 };
    let lent = LentHours::new(&Vec::from_iter((0..7).map(night)), Vec::new());
    assert!(has_other_hours(&fleet.state, &name("a"), lent.as_ref()));
    let operation = Command::LentHours { agent: name("a"), hours: lent.clone() };
    fleet.apply_now(operation).reply.unwrap();
    let read: State = serde_json::from_slice(&serde_json::to_vec(&fleet.state).unwrap()).unwrap();
    assert!(!has_other_hours(&read, &name("a"), lent.as_ref()));
}

/// Returns a fleet whose GPU `a` is lent for one more of its eight hours.
fn an_hour_before_the_owner_returns() -> Fleet {
    let mut fleet = fleet(&[("a", bookable(gpu(8.0)))]);
    fleet.stopwatch = Some((1, 0));
    fleet.wait(DAY - fleet.now_ms % DAY + 7 * HOUR);
    lend_nightly(&mut fleet, 8);
    fleet
}

#[test]
fn a_booking_gets_a_gpu_that_is_lent_up_to_its_end() {
    let mut fleet = an_hour_before_the_owner_returns();
    fleet.join_with("b", bookable(gpu(24.0)), &[]);
    let bookings = [4, 1].map(|length| book(&mut fleet, hours("ann", length)));
    settle(&mut fleet);
    assert_eq!(bookings.map(|id| view(&fleet, id).agent), [Some(name("b")), Some(name("a"))]);
}

#[test]
fn a_booking_beyond_all_hours_starts_at_once_and_shows_its_true_end() {
    let mut fleet = an_hour_before_the_owner_returns();
    let start_ms = fleet.now_ms;
    admit_booking(&fleet.state, &hours("ann", 24)).unwrap();
    let id = book(&mut fleet, hours("ann", 24));
    settle(&mut fleet);
    assert_eq!(phase(&fleet, id), BookingPhase::Active);
    assert_eq!(view(&fleet, id).end_ms, Some(start_ms + HOUR));
    lend_nightly(&mut fleet, 10);
    assert_eq!(view(&fleet, id).end_ms, Some(start_ms + 3 * HOUR));
}
