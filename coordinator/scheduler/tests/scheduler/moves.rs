//! Placement by the expected end, and moves of running jobs, on cards of measured speeds.

use crate::scenario::{Fleet, GIB, LEASE_MS, asks, checkpoint_with, gpu, name};
use fleetune_scheduler::ends::live::{live_end_ms, with_live_steps};
use fleetune_scheduler::placement::moves::plan_with_moves;
use fleetune_scheduler::placement::{Forecast, Policy};
use fleetune_scheduler::state::moves::{Move, MoveCause};
use fleetune_scheduler::state::{Command, Effect, Report, State, StopReason};
use fleetune_shared::lent_hours::{LentHours, LentPeriod};
use fleetune_shared::{
    ArtifactFile, BlobHash, ByteSize, Input, InputRole, JobId, JobSpec, Limits, Offer,
};

/// Time of a step on the card `fast`.
const STEP_MS: u64 = 1_000;
const BASE: BlobHash = BlobHash([7; 32]);

/// Returns a job whose base takes 11 s to fetch.
pub(crate) fn job(gib: f64, steps: u64) -> JobSpec {
    let name = "m".to_owned().try_into().unwrap();
    let file = ArtifactFile { name, blob: BASE, bytes: ByteSize(GIB) };
    let inputs = vec![Input { role: InputRole::Model, file }];
    JobSpec { inputs, ..asks(gib, &format!("max_steps: {steps}")) }
}

pub(crate) fn start(fleet: &mut Fleet, id: JobId) {
    let (agent, attempt) = (fleet.place(id).unwrap().to_owned(), fleet.job(id).attempt.0);
    let steps_total = fleet.job(id).spec.steps().unwrap();
    fleet.report(id, attempt, &agent, Report::Started { steps_total }).reply.unwrap();
}

fn assign(fleet: &mut Fleet, agent: &str, gib: u8, steps: u64) -> JobId {
    let id = fleet.submit(job(f64::from(gib), steps));
    let (agent, vram_bytes, now_ms) = (name(agent), ByteSize(u64::from(gib) * GIB), fleet.now_ms);
    fleet.apply(Command::Assign { job: id, agent, vram_bytes, now_ms }).reply.unwrap();
    id
}

fn run_on(fleet: &mut Fleet, agent: &str, gib: u8, steps: u64) -> JobId {
    let id = assign(fleet, agent, gib, steps);
    start(fleet, id);
    id
}

pub(crate) fn measure(fleet: &mut Fleet, agent: &str, start_ms: u64, step_ms: u64) {
    let id = assign(fleet, agent, 6, 100);
    fleet.wait(start_ms);
    start(fleet, id);
    fleet.wait(100 * step_ms);
    fleet.steps(id, 1..=100, 1e7 / step_ms as f64);
    fleet.finish(id);
}

/// Returns the measured cards `fast` of 24 GiB, and `slow` of 10 GiB with this time for a step.
fn two_cards(slow_step_ms: u64) -> Fleet {
    two_cards_starting_in(0, slow_step_ms)
}

/// Returns the same, after jobs that took this time to start.
fn two_cards_starting_in(start_ms: u64, slow_step_ms: u64) -> Fleet {
    let mut fleet = Fleet::new();
    fleet.version = env!("CARGO_PKG_VERSION");
    for (agent, gib, step_ms) in [("fast", 24.0, STEP_MS), ("slow", 10.0, slow_step_ms)] {
        fleet.join_with(agent, gpu(gib), &[]);
        measure(&mut fleet, agent, start_ms, step_ms);
    }
    fleet
}

fn next_move(fleet: &Fleet) -> Option<Move> {
    let policy = Policy { lease_ms: LEASE_MS };
    plan_with_moves(&fleet.state, &fleet.liveness, policy, &|_| None, fleet.now_ms).next_move
}

/// Lets the hours of `fast` end after `length_ms`.
fn lend_fast(fleet: &mut Fleet, length_ms: u32) {
    // The clock begins on a Thursday.
    let begin_ms = u32::try_from(fleet.now_ms).unwrap() + 3 * 86_400_000;
    let hours = LentHours::new(&[LentPeriod { begin_ms, length_ms }], Vec::new());
    fleet.apply_now(Command::LentHours { agent: name("fast"), hours }).reply.unwrap();
}

fn cache_base(fleet: &mut Fleet, agent: &str, gib: f64) {
    let offer = Offer { blobs_cached: [BASE].into(), ..gpu(gib) };
    fleet.apply(Command::Offer { agent: name(agent), offer });
}

fn share_fast(fleet: &mut Fleet) {
    let offer = Offer { max_jobs_per_gpu: Some(2), ..gpu(24.0) };
    fleet.apply(Command::Offer { agent: name("fast"), offer });
}

fn drain(fleet: &mut Fleet, agent: &str, draining: bool) {
    fleet.apply(Command::Drain { agent: name(agent), draining });
}

/// Ends the attempt of a job, and starts its next one.
fn restart(fleet: &mut Fleet, id: JobId, expected: &str) {
    fleet.release(id);
    fleet.settle();
    assert_eq!(fleet.place(id), Some(expected));
    start(fleet, id);
}

fn begin_move(fleet: &mut Fleet) -> Move {
    let planned = next_move(fleet).expect("a move");
    let effects = fleet.apply_now(Command::Move(planned.clone())).effects;
    let (agent, job, attempt) = (planned.from.clone(), planned.job, planned.attempt);
    assert!(effects.contains(&Effect::Stop { agent, job, attempt, reason: StopReason::Yield }));
    planned
}

fn placed(fleet: &mut Fleet, spec: JobSpec) -> JobId {
    let id = fleet.submit(spec);
    fleet.settle();
    id
}

#[test]
fn the_fastest_card_gets_a_job_and_memory_breaks_near_ties() {
    for (slow_step_ms, expected) in [(3_000, "fast"), (1_030, "slow")] {
        for spec in [job(6.0, 100), asks(6.0, "")] {
            let mut fleet = two_cards(slow_step_ms);
            let id = placed(&mut fleet, spec);
            assert_eq!(fleet.place(id), Some(expected), "{slow_step_ms}");
        }
    }
}

#[test]
fn a_short_job_stays_with_its_cached_base() {
    for (steps, expected) in [(2, "slow"), (100, "fast")] {
        let mut fleet = two_cards(3_000);
        cache_base(&mut fleet, "slow", 10.0);
        let id = placed(&mut fleet, job(6.0, steps));
        assert_eq!(fleet.place(id), Some(expected), "{steps} steps");
    }
}

#[test]
fn a_job_shares_a_card_only_if_that_outweighs_the_delay_to_both() {
    for (slow_step_ms, expected) in [(2_500, "slow"), (10_000, "fast")] {
        let mut fleet = two_cards(slow_step_ms);
        share_fast(&mut fleet);
        run_on(&mut fleet, "fast", 6, 100);
        let id = placed(&mut fleet, job(6.0, 100));
        assert_eq!(fleet.place(id), Some(expected), "{slow_step_ms}");
    }
}

#[test]
fn an_unmeasured_card_is_tried_but_is_no_target_of_a_move() {
    let mut fleet = two_cards(3_000);
    run_on(&mut fleet, "fast", 6, 1_000);
    fleet.join_with("new", gpu(48.0), &[]);
    assert_eq!(next_move(&fleet), None);
    let id = placed(&mut fleet, job(6.0, 100));
    assert_eq!(fleet.place(id), Some("new"));
}

#[test]
fn a_small_job_leaves_the_large_card_to_one_that_waits_with_it() {
    let mut fleet = two_cards(3_000);
    let jobs = [6.0, 18.0].map(|gib| fleet.submit(job(gib, 100)));
    let why = fleet.explain(jobs[0]).summary;
    assert!(
        why.ends_with("it gets `slow`: `fast` is 3.0 times as fast, but another job gets it"),
        "{why}"
    );
    fleet.settle();
    assert_eq!(jobs.map(|id| fleet.place(id)), [Some("slow"), Some("fast")]);
    let [small, large] = jobs.map(|id| fleet.explain(id).summary);
    assert!(small.ends_with("`fast` is 3.0 times as fast, but busy"), "{small}");
    assert!(large.ends_with("no other available GPU can run it"), "{large}");
}

#[test]
fn a_small_job_makes_room_for_a_later_large_one_and_returns() {
    let mut fleet = two_cards(3_000);
    let small = run_on(&mut fleet, "fast", 6, 1_000);
    let [large, later] = [18.0, 6.0].map(|gib| fleet.submit(job(gib, 100)));
    assert_eq!(begin_move(&mut fleet).cause, MoveCause::Room { waiting: large });
    fleet.release(small);
    fleet.settle();
    assert_eq!([small, large, later].map(|id| fleet.place(id)), [Some("slow"), Some("fast"), None]);
    start(&mut fleet, small);
    for job in [large, later] {
        fleet.apply(Command::Cancel { job, now_ms: fleet.now_ms });
    }
    begin_move(&mut fleet);
    restart(&mut fleet, small, "fast");
}

#[test]
fn a_job_returns_each_time_that_it_has_made_room() {
    let mut fleet = two_cards(3_000);
    let small = run_on(&mut fleet, "slow", 6, 1_000);
    for _ in 0..3 {
        begin_move(&mut fleet);
        restart(&mut fleet, small, "fast");
        let waiting = fleet.submit(job(18.0, 100));
        assert_eq!(begin_move(&mut fleet).cause, MoveCause::Room { waiting });
        restart(&mut fleet, small, "slow");
        fleet.apply(Command::Cancel { job: waiting, now_ms: fleet.now_ms });
    }
    assert_eq!(next_move(&fleet).unwrap().to, name("fast"));
}

#[test]
fn no_job_makes_room_if_its_limit_of_time_would_then_cut_it_short() {
    // The job needs 1,000 s where it is, and 3,000 s on `slow`.
    for (limit_ms, moves) in [(2_000_000, false), (4_000_000, true)] {
        let mut fleet = two_cards(3_000);
        fleet.limit(None, Limits { job_ms_max: Some(limit_ms), ..Limits::default() });
        run_on(&mut fleet, "fast", 6, 1_000);
        fleet.submit(job(18.0, 100));
        assert_eq!(next_move(&fleet).is_some(), moves, "{limit_ms}");
    }
}

#[test]
fn a_distant_limit_of_time_lets_a_job_make_room_on_an_unmeasured_card() {
    for (limit_ms, moves) in [(7_000_000, false), (9_000_000, true)] {
        let mut fleet = two_cards(3_000);
        drain(&mut fleet, "slow", true);
        fleet.join_with("new", gpu(12.0), &[]);
        fleet.limit(None, Limits { job_ms_max: Some(limit_ms), ..Limits::default() });
        run_on(&mut fleet, "fast", 6, 1_000);
        fleet.submit(job(18.0, 100));
        assert_eq!(next_move(&fleet).is_some(), moves, "{limit_ms}");
    }
}

#[test]
fn no_job_tries_a_slow_card_again_if_it_would_be_stranded_there() {
    for (is_temporary, job_ms_max, steps, expected) in [
        (true, None, 1_000, "fast"),
        (true, None, 100, "slow"),
        (false, Some(2_000_000), 1_000, "fast"),
        (false, Some(4_000_000), 1_000, "slow"),
    ] {
        let mut fleet = Fleet::new();
        fleet.version = env!("CARGO_PKG_VERSION");
        fleet.join_with("slow", gpu(10.0), &[]);
        fleet.join_in(is_temporary.then_some(1), "fast", gpu(24.0), &[]);
        measure(&mut fleet, "slow", 0, 3_000);
        (0..4).for_each(|_| measure(&mut fleet, "fast", 0, STEP_MS));
        fleet.limit(None, Limits { job_ms_max, ..Limits::default() });
        let id = placed(&mut fleet, job(6.0, steps));
        assert_eq!(fleet.place(id), Some(expected), "{is_temporary} {job_ms_max:?} {steps}");
    }
}

#[test]
fn no_job_makes_room_on_a_card_that_is_far_slower() {
    for (slow_step_ms, moves) in [(7_000, true), (9_000, false)] {
        let mut fleet = two_cards(slow_step_ms);
        run_on(&mut fleet, "fast", 6, 1_000);
        fleet.submit(job(18.0, 100));
        assert_eq!(next_move(&fleet).is_some(), moves, "{slow_step_ms}");
    }
}

#[test]
fn a_move_keeps_its_target_its_steps_and_its_retries() {
    let mut fleet = two_cards(3_000);
    let id = run_on(&mut fleet, "slow", 6, 1_000);
    fleet.wait(30_000);
    let planned = begin_move(&mut fleet);
    assert!(fleet.apply_now(Command::Move(planned)).reply.is_err());
    let bytes = serde_json::to_vec(&fleet.state).unwrap();
    fleet.state = serde_json::from_slice::<State>(&bytes).unwrap();

    let urgent = placed(&mut fleet, JobSpec { priority: 1, ..job(6.0, 100) });
    let reserved = format!("`fast` is reserved for job {id}, which moves there");
    assert_eq!(fleet.explain(urgent).summary, reserved);
    fleet.checkpoint(id, 10);
    fleet.release(id);
    fleet.settle();
    assert_eq!((fleet.place(id), fleet.place(urgent)), (Some("fast"), Some("slow")));
    let moved = fleet.job(id);
    assert_eq!((moved.checkpoint.as_ref().unwrap().step, moved.machine_failures), (10, 0));
    let why = fleet.explain(id).summary;
    assert!(why.contains("it has moved from `slow` to `fast` to end about 33 min sooner"), "{why}");
}

#[test]
fn a_job_whose_target_closes_returns_to_the_queue() {
    let mut fleet = two_cards(3_000);
    let id = run_on(&mut fleet, "slow", 6, 1_000);
    begin_move(&mut fleet);
    fleet.apply(Command::Drain { agent: name("fast"), draining: true });
    fleet.release(id);
    fleet.settle();
    assert_eq!(fleet.place(id), Some("slow"));
}

#[test]
fn a_move_needs_a_large_gain_and_enough_hours() {
    for (slow_step_ms, steps, hours_ms, moves) in [
        (3_000, 1_000, Some(1_200_000), true),
        (3_000, 1_000, Some(900_000), false),
        (1_200, 1_000, None, false),
        (3_000, 15, None, false),
    ] {
        let mut fleet = two_cards(slow_step_ms);
        run_on(&mut fleet, "slow", 6, steps);
        if let Some(ms) = hours_ms {
            lend_fast(&mut fleet, ms);
        }
        assert_eq!(next_move(&fleet).is_some(), moves, "{slow_step_ms} {steps} {hours_ms:?}");
    }
}

#[test]
fn no_job_moves_to_an_awaited_card_or_into_an_allocation() {
    let mut fleet = two_cards(3_000);
    fleet.join_in(Some(1), "node", gpu(24.0), &[]);
    measure(&mut fleet, "node", 0, STEP_MS);
    run_on(&mut fleet, "slow", 6, 1_000);
    assert_eq!(next_move(&fleet).unwrap().to, name("fast"));
    fleet.submit(job(6.0, 100));
    assert_eq!(next_move(&fleet), None);
}

#[test]
fn a_job_stays_while_its_user_is_above_a_lowered_limit() {
    let mut fleet = two_cards(3_000);
    fleet.join_with("small", gpu(4.0), &[]);
    let other = run_on(&mut fleet, "small", 2, 1_000);
    let id = run_on(&mut fleet, "slow", 6, 1_000);
    assert!(next_move(&fleet).is_some());
    fleet.limit(None, Limits { gpus_max: Some(1), ..Limits::default() });
    assert_eq!(next_move(&fleet), None);
    let why = fleet.explain(id).summary;
    assert!(why.contains("and idle now, but its user is above the limit of GPUs"), "{why}");
    // At the limit, a job can exchange its GPU.
    fleet.finish(other);
    begin_move(&mut fleet);
    restart(&mut fleet, id, "fast");
}

#[test]
fn a_job_returns_after_each_visit_of_an_owner_once_it_has_run_for_five_starts() {
    let mut fleet = two_cards_starting_in(8_000, 3_000);
    let id = run_on(&mut fleet, "slow", 6, 1_000);
    for _ in 0..3 {
        fleet.wait(30_000);
        assert_eq!(next_move(&fleet), None);
        let why = fleet.explain(id).summary;
        assert!(why.contains("`fast` is 3.0 times as fast, and idle now"), "{why}");
        assert!(why.contains("may move in 10 s"), "{why}");
        fleet.wait(10_000);
        begin_move(&mut fleet);
        restart(&mut fleet, id, "fast");
        drain(&mut fleet, "fast", true);
        restart(&mut fleet, id, "slow");
        drain(&mut fleet, "fast", false);
    }
}

#[test]
fn a_job_makes_room_only_once_it_has_run_for_five_starts() {
    let mut fleet = two_cards_starting_in(8_000, 3_000);
    let small = run_on(&mut fleet, "fast", 6, 1_000);
    let waiting = fleet.submit(job(18.0, 100));
    fleet.wait(39_000);
    assert_eq!(next_move(&fleet), None);
    fleet.wait(1_000);
    assert_eq!(begin_move(&mut fleet).cause, MoveCause::Room { waiting });
    restart(&mut fleet, small, "slow");
    fleet.apply(Command::Cancel { job: waiting, now_ms: fleet.now_ms });
    let why = fleet.explain(small).summary;
    assert!(why.contains("it has moved from `fast`") && why.contains("may move in"), "{why}");
}

#[test]
fn the_first_download_of_a_base_is_no_cost_of_a_move() {
    // Both cards have taken half an hour to download the base. A later start may tell the real time.
    for (later_start_ms, wait_ms) in
        [(None, 300_000), (Some(8_000), 40_000), (Some(90_000), 450_000)]
    {
        let mut fleet = two_cards_starting_in(1_800_000, 3_000);
        cache_base(&mut fleet, "fast", 24.0);
        if let Some(start_ms) = later_start_ms {
            measure(&mut fleet, "fast", start_ms, STEP_MS);
        }
        run_on(&mut fleet, "slow", 6, 600);
        fleet.wait(wait_ms - 1);
        assert_eq!(next_move(&fleet), None, "{later_start_ms:?}");
        fleet.wait(1);
        assert!(next_move(&fleet).is_some(), "{later_start_ms:?}");
    }
}

#[test]
fn a_job_that_tries_a_slow_card_again_leaves_it_after_three_steps() {
    let mut fleet = two_cards(3_000);
    (0..4).for_each(|_| measure(&mut fleet, "fast", 0, STEP_MS));
    let id = placed(&mut fleet, job(6.0, 1_000));
    assert_eq!(fleet.place(id), Some("slow"));
    start(&mut fleet, id);
    assert_eq!(next_move(&fleet), None);
    fleet.wait(9_000);
    assert_eq!(begin_move(&mut fleet).to, name("fast"));
}

#[test]
fn a_card_that_is_free_soon_spares_the_move_for_one_waiting_job() {
    let mut fleet = two_cards(3_000);
    fleet.join_with("twin", gpu(24.0), &[]);
    run_on(&mut fleet, "fast", 6, 10_000);
    run_on(&mut fleet, "twin", 18, 60);
    fleet.submit(job(18.0, 100));
    assert_eq!(next_move(&fleet), None);
    let waiting = fleet.submit(job(18.0, 100));
    assert_eq!(begin_move(&mut fleet).cause, MoveCause::Room { waiting });
}

#[test]
fn jobs_that_no_open_card_can_hold_do_not_hide_one_that_needs_room() {
    let mut fleet = two_cards(3_000);
    fleet.join_with("huge", gpu(80.0), &[]);
    run_on(&mut fleet, "fast", 6, 10_000);
    for _ in 0..20 {
        fleet.submit(job(60.0, 100));
    }
    drain(&mut fleet, "huge", true);
    let waiting = fleet.submit(job(18.0, 100));
    assert_eq!(begin_move(&mut fleet).cause, MoveCause::Room { waiting });
}

#[test]
fn a_move_must_outweigh_the_transfer_of_its_checkpoint() {
    for (gib, moves) in [(1, true), (18, false)] {
        let mut fleet = two_cards(3_000);
        let id = run_on(&mut fleet, "slow", 6, 300);
        fleet.wait(300_000);
        let mut artifact = checkpoint_with(100, "state");
        artifact.files[0].bytes = ByteSize(gib * GIB);
        fleet.report(id, 1, "slow", Report::Checkpoint { artifact }).reply.unwrap();
        assert_eq!(next_move(&fleet).is_some(), moves, "{gib} GiB");
    }
}

#[test]
fn a_job_that_shares_a_card_moves_to_an_equal_idle_one() {
    let mut fleet = two_cards(STEP_MS);
    share_fast(&mut fleet);
    run_on(&mut fleet, "fast", 6, 1_000);
    assert_eq!(next_move(&fleet), None);
    run_on(&mut fleet, "fast", 6, 1_000);
    assert_eq!(begin_move(&mut fleet).to, name("slow"));
}

#[test]
fn a_long_job_joins_one_that_soon_leaves_the_fast_card() {
    let mut fleet = two_cards(2_500);
    share_fast(&mut fleet);
    run_on(&mut fleet, "fast", 6, 60);
    let id = placed(&mut fleet, job(6.0, 36_000));
    assert_eq!(fleet.place(id), Some("fast"));
}

#[test]
fn a_failed_move_gives_no_later_claim_to_its_target() {
    let mut fleet = two_cards(3_000);
    let id = run_on(&mut fleet, "slow", 6, 1_000);
    begin_move(&mut fleet);
    drain(&mut fleet, "fast", true);
    drain(&mut fleet, "slow", true);
    fleet.release(id);
    fleet.wait(120_000);
    drain(&mut fleet, "fast", false);
    let urgent = placed(&mut fleet, JobSpec { priority: 1, ..job(6.0, 100) });
    assert_eq!((fleet.place(urgent), fleet.place(id)), (Some("fast"), None));
}

#[test]
fn the_target_of_a_move_is_taken_in_the_forecast() {
    let mut fleet = two_cards(3_000);
    run_on(&mut fleet, "slow", 6, 1_000);
    begin_move(&mut fleet);
    let large = fleet.submit(job(18.0, 100));
    let wait_ms = fleet.explain(large).expected_start_ms.unwrap() - fleet.now_ms;
    assert!((990_000..1_030_000).contains(&wait_ms), "{wait_ms}");
}

#[test]
fn a_start_follows_the_latest_step_of_the_job_ahead() {
    let mut fleet = two_cards(3_000);
    run_on(&mut fleet, "fast", 18, 1_000);
    let next = fleet.submit(job(18.0, 100));
    fleet.wait(10_000);
    let live = with_live_steps(&fleet.state, &|_| Some(100), fleet.now_ms);
    let start_ms = Forecast::new(&live, &fleet.liveness, fleet.now_ms).expected_ms(next);
    assert_eq!(start_ms, Some(fleet.now_ms + 90_000));
}

#[test]
fn the_steps_still_follow_an_overdue_start() {
    let mut fleet = two_cards(3_000);
    drain(&mut fleet, "fast", true);
    let id = placed(&mut fleet, job(6.0, 100));
    drain(&mut fleet, "fast", false);
    fleet.wait(400_000);
    let left_ms = |fleet: &Fleet, step: Option<u64>| {
        live_end_ms(&fleet.state, fleet.job(id), step, fleet.now_ms).unwrap() - fleet.now_ms
    };
    assert_eq!(left_ms(&fleet, None), 300_000);
    let why = fleet.explain(id).summary;
    assert!(why.contains("but a job moves only once it runs"), "{why}");
    start(&mut fleet, id);
    assert_eq!(left_ms(&fleet, Some(2)), 294_000);
    assert_eq!(next_move(&fleet).unwrap().to, name("fast"));
}

#[test]
fn the_latest_step_decides_the_move_of_an_overdue_job() {
    let mut fleet = two_cards(3_000);
    run_on(&mut fleet, "slow", 6, 100);
    fleet.wait(400_000);
    for (step, moves) in [(10, true), (99, false)] {
        let policy = Policy { lease_ms: LEASE_MS };
        let plan =
            plan_with_moves(&fleet.state, &fleet.liveness, policy, &|_| Some(step), fleet.now_ms);
        assert_eq!(plan.next_move.is_some(), moves, "{step}");
    }
}

#[test]
fn a_short_job_tries_a_twin_that_lacks_its_base() {
    let mut fleet = two_cards(3_000);
    cache_base(&mut fleet, "fast", 24.0);
    fleet.join_with("twin", gpu(24.0), &[]);
    let id = placed(&mut fleet, job(6.0, 5));
    assert_eq!(fleet.place(id), Some("twin"));
}

#[test]
fn a_job_of_epochs_counts_as_long_as_earlier_ones() {
    let mut fleet = two_cards(1_170);
    cache_base(&mut fleet, "slow", 10.0);
    let id = fleet.submit(JobSpec { inputs: job(6.0, 1).inputs, ..asks(6.0, "") });
    let why = fleet.explain(id).summary;
    assert!(why.ends_with("`fast` is 1.2 times as fast, but lacks the base model"), "{why}");
}

#[test]
fn speed_takes_no_job_to_a_card_that_is_about_to_close() {
    for (hours_ms, expected) in [(60_000, "slow"), (3_600_000, "fast")] {
        let mut fleet = two_cards(3_000);
        lend_fast(&mut fleet, hours_ms);
        let id = placed(&mut fleet, job(6.0, 36_000));
        assert_eq!(fleet.place(id), Some(expected), "{hours_ms}");
    }
}

#[test]
fn speed_takes_no_job_to_a_card_on_probation() {
    let mut fleet = two_cards(3_000);
    let is_on_probation =
        |fleet: &Fleet| fleet.state.agent(&name("fast")).unwrap().health.is_on_probation();
    for _ in 0..10 {
        if !is_on_probation(&fleet) {
            let job = run_on(&mut fleet, "fast", 6, 100);
            fleet.fault(job, "the GPU has fallen off the bus");
            fleet.apply(Command::Cancel { job, now_ms: fleet.now_ms });
        }
    }
    fleet.wait(3_600_000);
    assert!(is_on_probation(&fleet));
    let id = placed(&mut fleet, job(6.0, 100));
    assert_eq!(fleet.place(id), Some("slow"));
}
