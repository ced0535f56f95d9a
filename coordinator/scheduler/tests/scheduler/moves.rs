//! Placement by the expected end, and moves of running jobs, on cards of measured speeds.

use crate::scenario::{Fleet, GIB, LEASE_MS, asks, gpu, name};
use fleetune_scheduler::internal::Operation;
use fleetune_scheduler::internal::moves::{Move, MoveCause, plan_with_moves};
use fleetune_scheduler::placement::Policy;
use fleetune_scheduler::state::{Command, Effect, Report, State, StopReason};
use fleetune_shared::{ArtifactFile, BlobHash, ByteSize, Input, InputRole, JobId, JobSpec, Offer};

/// Time of a step on the card `fast`.
const STEP_MS: u64 = 1_000;
const BASE: BlobHash = BlobHash([7; 32]);

/// Returns a job whose base takes 11 s to fetch.
fn job(gib: f64, steps: u64) -> JobSpec {
    let name = "m".to_owned().try_into().unwrap();
    let file = ArtifactFile { name, blob: BASE, bytes: ByteSize(GIB) };
    let inputs = vec![Input { role: InputRole::Model, file }];
    JobSpec { inputs, ..asks(gib, &format!("max_steps: {steps}")) }
}

fn start(fleet: &mut Fleet, id: JobId) {
    let (agent, attempt) = (fleet.place(id).unwrap().to_owned(), fleet.job(id).attempt.0);
    let steps_total = fleet.job(id).spec.steps().unwrap();
    fleet.report(id, attempt, &agent, Report::Started { steps_total }).reply.unwrap();
}

fn run_on(fleet: &mut Fleet, agent: &str, gib: u8, steps: u64) -> JobId {
    let id = fleet.submit(job(f64::from(gib), steps));
    let (agent, vram_bytes, now_ms) = (name(agent), ByteSize(u64::from(gib) * GIB), fleet.now_ms);
    fleet.apply(Command::Assign { job: id, agent, vram_bytes, now_ms }).reply.unwrap();
    start(fleet, id);
    id
}

fn measure(fleet: &mut Fleet, agent: &str, step_ms: u64) {
    let id = run_on(fleet, agent, 6, 100);
    fleet.wait(100 * step_ms);
    fleet.finish(id);
}

/// Returns the measured cards `fast` of 24 GiB, and `slow` of 10 GiB with this time for a step.
fn two_cards(slow_step_ms: u64) -> Fleet {
    let mut fleet = Fleet::new();
    fleet.version = env!("CARGO_PKG_VERSION");
    for (agent, gib, step_ms) in [("fast", 24.0, STEP_MS), ("slow", 10.0, slow_step_ms)] {
        fleet.join_with(agent, gpu(gib), &[]);
        measure(&mut fleet, agent, step_ms);
    }
    fleet
}

/// Returns the next move if the hours of all agents end after `hours_ms`.
fn next_move(fleet: &Fleet, hours_ms: Option<u64>) -> Option<Move> {
    let (policy, closes_ms) = (Policy { lease_ms: LEASE_MS }, hours_ms.map(|ms| fleet.now_ms + ms));
    plan_with_moves(&fleet.state, &fleet.liveness, policy, fleet.now_ms, &|_| closes_ms).next_move
}

fn begin_move(fleet: &mut Fleet) -> Move {
    let planned = next_move(fleet, None).expect("a move");
    let effects = fleet.apply_operation(Operation::Move(planned.clone())).effects;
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
        let offer = Offer { blobs_cached: [BASE].into(), ..gpu(10.0) };
        fleet.apply(Command::Offer { agent: name("slow"), offer });
        let id = placed(&mut fleet, job(6.0, steps));
        assert_eq!(fleet.place(id), Some(expected), "{steps} steps");
    }
}

#[test]
fn a_job_shares_a_card_only_if_that_outweighs_the_delay_to_both() {
    for (slow_step_ms, expected) in [(2_500, "slow"), (10_000, "fast")] {
        let mut fleet = two_cards(slow_step_ms);
        let offer = Offer { max_jobs_per_gpu: Some(2), ..gpu(24.0) };
        fleet.apply(Command::Offer { agent: name("fast"), offer });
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
    assert_eq!(next_move(&fleet, None), None);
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
fn a_small_job_makes_room_for_a_later_large_one_and_never_returns() {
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
    assert_eq!(next_move(&fleet, None), None);
}

#[test]
fn a_move_keeps_its_target_its_steps_and_its_retries() {
    let mut fleet = two_cards(3_000);
    let id = run_on(&mut fleet, "slow", 6, 1_000);
    fleet.wait(30_000);
    let planned = begin_move(&mut fleet);
    assert!(fleet.apply_operation(Operation::Move(planned)).reply.is_err());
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
        assert_eq!(
            next_move(&fleet, hours_ms).is_some(),
            moves,
            "{slow_step_ms} {steps} {hours_ms:?}"
        );
    }
}

#[test]
fn no_job_moves_to_an_awaited_card_or_into_an_allocation() {
    let mut fleet = two_cards(3_000);
    fleet.join_in(Some(1), "node", gpu(24.0), &[]);
    measure(&mut fleet, "node", STEP_MS);
    run_on(&mut fleet, "slow", 6, 1_000);
    assert_eq!(next_move(&fleet, None).unwrap().to, name("fast"));
    fleet.submit(job(6.0, 100));
    assert_eq!(next_move(&fleet, None), None);
}
