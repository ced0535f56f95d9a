//! Demand for further GPUs.

use fleetune_scheduler::documented_limits::{DEMAND_GPUS_MAX, DEMAND_TRIALS_PER_SWEEP_MAX};
use fleetune_scheduler::state::{Command, Report};
use fleetune_shared::demand::{Demand, GpuKind};
use fleetune_shared::{ByteSize, Limits, RequestId, SweepChange};

use crate::scenario::{Fleet, GIB, asks, gpu, name, needs, of};
use crate::sweep::spec;

fn kind(gib: u64) -> GpuKind {
    GpuKind { vram_bytes: Some(ByteSize(gib * GIB)), ..GpuKind::default() }
}

fn demand(fleet: &Fleet, kind: &GpuKind) -> Demand {
    fleetune_scheduler::demand::demand(&fleet.state, &fleet.liveness, kind, fleet.now_ms)
}

/// Returns a fleet without agents whose sweep has queued what it queues by itself.
fn sweeping(sweep: &str) -> Fleet {
    let mut fleet = Fleet::new();
    fleet.version = env!("CARGO_PKG_VERSION");
    let (request, now_ms) = (RequestId("sweep".into()), fleet.now_ms);
    let start = Command::StartSweep { request, spec: Box::new(spec(sweep)), now_ms };
    assert!(fleet.apply(start).reply.is_ok());
    fleet.settle();
    fleet
}

const SIX: &str = "parameters: {save_steps: [1, 2, 3, 4, 5, 6]}";

#[test]
fn jobs_count_for_the_gpus_that_could_run_them() {
    let mut fleet = Fleet::new();
    assert_eq!(demand(&fleet, &kind(24)), Demand::default());
    for job in [needs(4.0), needs(4.0), needs(20.0), asks(4.0, "labels: [night]")] {
        fleet.submit(job);
    }
    let small = Demand { gpus: 2, jobs: 2, left_out: 2, ..Demand::default() };
    assert_eq!(demand(&fleet, &kind(8)), small);
    assert_eq!(demand(&fleet, &kind(20)), small, "a GPU keeps a margin");
    assert_eq!(demand(&fleet, &kind(24)).gpus, 3);
    assert_eq!(demand(&fleet, &GpuKind::default()).gpus, 3);
    assert_eq!(demand(&fleet, &GpuKind { labels: ["night".to_owned()].into(), ..kind(8) }).gpus, 3);
}

#[test]
fn work_that_a_present_gpu_is_about_to_take_is_no_demand() {
    let mut fleet = Fleet::new();
    fleet.join_with("further-0", gpu(24.0), &[]);
    for _ in 0..3 {
        fleet.submit(needs(4.0));
    }
    let two = Demand { gpus: 2, jobs: 2, ..Demand::default() };
    assert_eq!(demand(&fleet, &kind(24)), two);
    fleet.apply(Command::Pause { agent: name("further-0"), paused: true });
    assert_eq!(demand(&fleet, &kind(24)).gpus, 3);
    fleet.apply(Command::Pause { agent: name("further-0"), paused: false });
    fleet.settle();
    assert_eq!(demand(&fleet, &kind(24)), two);
}

#[test]
fn a_limit_of_gpus_holds_jobs_and_trials() {
    let mut fleet = sweeping(&format!("{{{SIX}}}"));
    fleet.submit(of("bob", needs(4.0)));
    fleet.limit(Some("ann"), Limits { gpus_max: Some(2), ..Limits::default() });
    assert_eq!(demand(&fleet, &kind(80)).gpus, 3);
    fleet.join_with("desk", gpu(80.0), &[]);
    assert_eq!(demand(&fleet, &kind(80)).gpus, 2);
}

#[test]
fn a_job_counts_again_after_its_retry_delay() {
    let mut fleet = Fleet::with(&[("desk", 24.0)]);
    let job = fleet.submit(needs(4.0));
    fleet.settle();
    fleet.start(job);
    fleet.fault(job, "the disk is full");
    fleet.disconnect("desk");
    assert_eq!(demand(&fleet, &kind(24)), Demand { left_out: 1, ..Demand::default() });
    fleet.wait(3_600_000);
    assert_eq!(demand(&fleet, &kind(24)).gpus, 1);
}

#[test]
fn trials_count_before_their_sweep_creates_them() {
    let mut fleet = sweeping(&format!("{{{SIX}}}"));
    let all = Demand { gpus: 6, jobs: 1, new_trials: 5, ..Demand::default() };
    assert_eq!(demand(&fleet, &kind(80)), all);
    assert_eq!(demand(&fleet, &kind(1)), Demand { left_out: 1, ..Demand::default() });
    fleet.join_with("desk", gpu(80.0), &[]);
    assert_eq!(demand(&fleet, &kind(80)).gpus, 5);
    fleet.settle();
    assert_eq!(demand(&fleet, &kind(80)).gpus, 5);
    let now_ms = fleet.now_ms;
    fleet.apply(Command::ChangeSweep { sweep: "s".into(), change: SweepChange::Pause, now_ms });
    assert_eq!(demand(&fleet, &kind(80)).new_trials, 0);
}

#[test]
fn a_sweep_asks_for_as_many_gpus_as_it_then_uses() {
    let range = "parameters: {learning_rate: {min: 1e-5, max: 1e-3}}";
    for (sweep, gpus) in [
        (format!("{{max_concurrent: 2, {SIX}}}"), 2),
        (format!("{{strategy: random, max_trials: 5, {range}}}"), 5),
        (format!("{{strategy: asha, max_trials: 4, max_concurrent: 3, {range}}}"), 3),
        (format!("{{strategy: pbt, max_trials: 4, {range}}}"), 4),
    ] {
        let mut fleet = sweeping(&sweep);
        assert_eq!(demand(&fleet, &kind(80)).gpus, gpus, "{sweep}");
        for number in 0..8 {
            fleet.join_with(&format!("node-{number}"), gpu(80.0), &[]);
        }
        fleet.settle();
        let placed = fleet.state.jobs().filter(|job| job.lease().is_some()).count();
        assert_eq!((placed as u32, demand(&fleet, &kind(80)).gpus), (gpus, 0), "{sweep}");
    }
}

#[test]
fn a_spent_budget_holds_new_trials() {
    let mut fleet = sweeping(&format!("{{budget: {{gpu_hours: 1}}, {SIX}}}"));
    fleet.join_with("desk", gpu(80.0), &[]);
    fleet.settle();
    let first = fleet.state.jobs().next().expect("a trial").id;
    assert!(fleet.report(first, 1, "desk", Report::Started { steps_total: 10 }).reply.is_ok());
    assert_eq!(demand(&fleet, &kind(80)).new_trials, 4);
    fleet.wait(2 * 3_600_000);
    assert_eq!(demand(&fleet, &kind(80)).new_trials, 0);
}

#[test]
#[ignore = "slow"]
fn the_count_stops_at_its_limits_and_says_so() {
    let range = "parameters: {learning_rate: {min: 1e-5, max: 1e-3}}";
    let found =
        demand(&sweeping(&format!("{{strategy: random, max_trials: 500, {range}}}")), &kind(80));
    assert_eq!((found.new_trials as usize, found.capped), (DEMAND_TRIALS_PER_SWEEP_MAX, true));

    let mut fleet = Fleet::new();
    let specs = vec![needs(1.0); DEMAND_GPUS_MAX as usize + 1];
    fleet.state.apply(Command::Submit { request: RequestId("many".into()), specs, now_ms: 1_000 });
    let found = demand(&fleet, &kind(80));
    assert_eq!((found.gpus, found.capped), (DEMAND_GPUS_MAX, true));
}

#[test]
fn a_size_is_unknown_while_the_fleet_refuses_work_for_it() {
    let mut fleet = Fleet::new();
    let is_unknown = |fleet: &Fleet| demand(fleet, &kind(24)).unknown_size;
    assert!(!is_unknown(&fleet));
    fleet.join_with("desk", gpu(8.0), &[]);
    assert!(is_unknown(&fleet) && !demand(&fleet, &GpuKind::default()).unknown_size);
    fleet.join_with("node", gpu(22.5), &[]);
    assert!(!is_unknown(&fleet));
}
