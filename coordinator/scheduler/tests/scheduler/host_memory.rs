//! Offloading in a fleet, and the host memory that jobs lock.

use std::collections::BTreeMap;

use fleetune_scheduler::demand::demand;
use fleetune_scheduler::ends::length::EpochRows;
use fleetune_scheduler::ends::measured_speeds;
use fleetune_scheduler::ends::planned::durations;
use fleetune_scheduler::placement::Policy;
use fleetune_scheduler::state::Submitted;
use fleetune_scheduler::state::idle_fleet::IdleFleet;
use fleetune_shared::demand::GpuKind;
use fleetune_shared::{ByteSize, Device, JobId, JobSpec, Offer, StageSpec, StageWork, Work};

use crate::oom_retry::runs_out;
use crate::scenario::{Fleet, GIB, gpu, needs, phase, recipe};

/// Needs 6 GiB of a machine: 1 for the inputs of each row, and 2 beside them.
pub(crate) const OFFLOADS: &str = "activation_offloading: true\nper_device_train_batch_size: 4";
/// Fits a GPU of 9 GiB only with offloading.
const OPEN: &str = "per_device_train_batch_size: 4";

/// Returns an upgraded fleet with GPUs of 9 GiB, each with the number and the GiB of its machine.
fn fleet(agents: &[(&str, u64, u64)]) -> Fleet {
    let mut fleet = Fleet::new();
    (fleet.version, fleet.stopwatch) = (env!("CARGO_PKG_VERSION"), Some((1, 0)));
    for (name, id, gib) in agents {
        let (host_id, host_memory_bytes) = (Some(*id), Some(ByteSize(gib * GIB)));
        fleet.join_with(name, Offer { host_id, host_memory_bytes, ..gpu(9.0) }, &[]);
    }
    fleet
}

fn job(fleet: &Fleet, keys: &str) -> JobSpec {
    let recipe = Box::new(recipe(&format!("max_length: 8192\n{keys}")));
    let spec = JobSpec { priority: recipe.priority, work: Work::Train { recipe }, ..needs(0.0) };
    fleet.state.with_defaults(spec).unwrap()
}

pub(crate) fn submit(fleet: &mut Fleet, keys: &str) -> JobId {
    let id = fleet.submit(job(fleet, keys));
    fleet.settle();
    id
}

fn refusal(mut fleet: Fleet, keys: &str) -> String {
    let Submitted::Refused(why) = fleet.try_submit(job(&fleet, keys)) else { panic!("accepted") };
    format!("{}; {}", why.summary, why.hint.unwrap_or_default())
}

fn offloads(fleet: &Fleet, job: JobId) -> bool {
    fleet.job(job).attempt_spec().recipe().unwrap().offloads(Device::Cuda)
}

/// Returns fleets that cannot offload: for their machine, and for a log without readings of the clocks.
fn hindered() -> [Fleet; 2] {
    let mut untimed = fleet(&[]);
    untimed.stopwatch = None;
    untimed.join_with("a", gpu(9.0), &[]);
    [fleet(&[("a", 1, 2)]), untimed]
}

#[test]
fn auto_offloads_only_if_no_gpu_is_large_enough() {
    let mut fleet = fleet(&[("a", 1, 16)]);
    let first = submit(&mut fleet, OPEN);
    assert!(offloads(&fleet, first) && fleet.place(first) == Some("a"));
    fleet.join_with("large", gpu(24.0), &[]);
    let second = submit(&mut fleet, OPEN);
    assert!(!offloads(&fleet, second) && fleet.place(second) == Some("large"));
}

#[test]
fn a_job_that_fits_only_with_offloading_has_a_planned_duration() {
    let (mut fleet, keys) = (fleet(&[("a", 1, 16)]), format!("{OPEN}\nmax_steps: 10"));
    let timed = submit(&mut fleet, &keys);
    fleet.start(timed);
    fleet.wait(100_000);
    fleet.finish(timed);
    // A fleet without GPUs leaves the offloading open.
    let work = StageWork::Job { spec: Box::new(job(&Fleet::new(), &keys)) };
    let stages = [StageSpec { name: String::new(), needs: Vec::new(), work }];
    let agents = fleetune_scheduler::view::agents(&fleet.state, &fleet.liveness);
    let speeds = measured_speeds(&fleet.state);
    let found = durations(
        &IdleFleet::of_agents(&agents),
        &speeds,
        &BTreeMap::new(),
        &stages,
        &EpochRows::default(),
    );
    assert!(found[0].forecast.end.is_some(), "{found:?}");
}

#[test]
fn a_refusal_says_what_hinders_offloading() {
    let lacks = "`a` is large enough but has 2.00 GiB of host memory, the job needs";
    let reasons = [lacks, "fits no GPU"];
    for (fleet, reason) in hindered().into_iter().zip(reasons) {
        let why = refusal(fleet, OPEN);
        assert!(why.contains(reason), "{why}");
    }
    for keys in [OFFLOADS, "optim: paged_adamw_8bit\nper_device_train_batch_size: 1"] {
        let why = refusal(fleet(&[("a", 1, 2)]), keys);
        assert!(why.contains(lacks), "{why}");
    }
}

#[test]
fn agents_of_one_machine_share_its_memory() {
    let mut fleet = fleet(&[("a", 1, 10), ("b", 1, 10), ("c", 2, 10)]);
    let jobs = [(); 3].map(|()| fleet.submit(job(&fleet, OFFLOADS)));
    fleet.settle();
    assert_eq!(jobs.map(|job| fleet.place(job)), [Some("a"), Some("c"), None]);
    let why = fleet.explain(jobs[2]).summary;
    assert!(why.contains("needs 6.00 GiB of host memory, and other jobs hold 6.00 GiB"), "{why}");
    let plain = fleet.submit(needs(8.0));
    fleet.settle();
    assert_eq!(fleet.place(plain), Some("b"), "the idle GPU is not held back");
    fleet.start(jobs[0]);
    fleet.finish(jobs[0]);
    fleet.settle();
    assert_eq!(fleet.place(jobs[2]), Some("a"));
}

#[test]
fn later_jobs_leave_host_memory_to_a_waiting_one() {
    let mut fleet = fleet(&[("a", 1, 7), ("b", 1, 7)]);
    let small = "activation_offloading: true\nper_device_train_batch_size: 1";
    let jobs = [small, OFFLOADS, small].map(|keys| submit(&mut fleet, keys));
    assert_eq!(jobs.map(|job| fleet.place(job)), [Some("a"), None, None]);
}

#[test]
fn an_urgent_job_preempts_the_one_that_holds_the_host_memory() {
    let mut fleet = fleet(&[("a", 1, 10), ("b", 1, 10)]);
    let running = [fleet.submit(needs(1.0)), submit(&mut fleet, OFFLOADS)];
    running.into_iter().for_each(|job| fleet.start(job));
    fleet.wait(Policy::RUN_MS_MIN);
    let urgent = submit(&mut fleet, &format!("{OFFLOADS}\npriority: 9"));
    assert_eq!(
        running.map(|job| fleet.job(job).lease().unwrap().preempted_by),
        [None, Some(urgent)]
    );
}

#[test]
fn a_retry_offloads_before_it_asks_for_a_larger_gpu() {
    let retried = |fleet: &mut Fleet, keys: &str| {
        let job = submit(
            fleet,
            &format!("per_device_train_batch_size: 1\ngradient_checkpointing: block\n{keys}"),
        );
        runs_out(fleet, job, 1);
        assert_eq!(phase(fleet.job(job)), "assigned");
        (job, offloads(fleet, job))
    };
    assert!(hindered().iter_mut().all(|fleet| !retried(fleet, "").1));
    assert!(!retried(&mut fleet(&[("a", 1, 16)]), "activation_offloading: false").1);
    let mut fleet = fleet(&[("a", 1, 16)]);
    let (job, has_offloaded) = retried(&mut fleet, "");
    assert!(has_offloaded);
    runs_out(&mut fleet, job, 1);
    assert!(offloads(&fleet, job), "a larger reservation keeps it");
}

#[test]
fn runs_that_offload_correct_no_estimate() {
    let mut fleet = fleet(&[("a", 1, 16)]);
    let job = submit(&mut fleet, OFFLOADS);
    runs_out(&mut fleet, job, GIB);
    assert_eq!(fleet.state.corrections(), Fleet::new().state.corrections());
}

#[test]
fn a_job_is_demand_only_for_machines_with_its_memory() {
    let mut fleet = fleet(&[]);
    submit(&mut fleet, OFFLOADS);
    let gpus = |gib: u64| {
        let kind = GpuKind { host_memory_bytes: Some(ByteSize(gib * GIB)), ..GpuKind::default() };
        demand(&fleet.state, &fleet.liveness, &kind, fleet.now_ms).gpus
    };
    assert_eq!([2, 16].map(gpus), [0, 1]);
}
