//! Limits of users: priority, GPUs at a time, and time of a job.

mod usage;

use fleetune_scheduler::placement::Policy;
use fleetune_scheduler::state::{Command, Effect, Phase, Report, StopReason, Submitted};
use fleetune_scheduler::{explain, view};
use fleetune_shared::{JobId, JobLimit, JobSpec, Limits, TrainSummary};

use crate::policies::{HOUR, MINUTE, fleet};
use crate::scenario::{
    Fleet, asks, checkpoint_with, finished, gpu, is_queued, name, needs, of, urgent,
};

const NONE: Limits = Limits { priority_max: None, gpus_max: None, job_ms_max: None };

fn priority(max: i32) -> Limits {
    Limits { priority_max: Some(max), ..NONE }
}

fn gpus(max: u32) -> Limits {
    Limits { gpus_max: Some(max), ..NONE }
}

fn time(ms: u64) -> Limits {
    Limits { job_ms_max: Some(ms), ..NONE }
}

/// Submits a job of a user, and starts it if it is placed.
fn run(fleet: &mut Fleet, user: &str, spec: JobSpec) -> JobId {
    let id = fleet.submit(of(user, spec));
    fleet.settle();
    if fleet.place(id).is_some() {
        fleet.start(id);
    }
    id
}

fn yields(effects: &[Effect]) -> Vec<JobId> {
    let job = |effect: &Effect| match effect {
        Effect::Stop { job, reason: StopReason::Yield, .. } => Some(*job),
        _ => None,
    };
    effects.iter().filter_map(job).collect()
}

#[test]
fn a_priority_above_the_limit_is_refused_with_its_numbers() {
    let mut fleet = Fleet::new();
    fleet.submit(of("ann", urgent(1.0, 1_000_000)));
    fleet.limit(None, priority(5));
    fleet.limit(Some("bob"), priority(9));
    let spec = of("ann", urgent(1.0, 6));
    let Submitted::Refused(why) = fleet.try_submit(spec.clone()) else { panic!("accepted") };
    assert!(why.summary.contains("priority 6 of `needs-1` is above the limit of 5 for `ann`"));
    assert_eq!(why.limits, [JobLimit::Priority { requested: 6, max: 5 }]);
    assert_eq!(explain::plan(&fleet.state, &fleet.liveness, spec, fleet.now_ms), *why);
    fleet.submit(of("ann", urgent(1.0, 5)));
    fleet.submit(of("bob", urgent(1.0, 9)));
}

#[test]
fn a_lowered_limit_caps_waiting_and_running_jobs_until_it_is_cleared() {
    let mut fleet = fleet(&[("a", gpu(10.0))]);
    let running = run(&mut fleet, "ann", urgent(1.0, 100));
    let waiting = run(&mut fleet, "ann", urgent(1.0, 100));
    let other = run(&mut fleet, "bob", urgent(1.0, 3));
    fleet.wait(Policy::RUN_MS_MIN);
    assert_eq!(yields(&fleet.settle()), []);
    fleet.limit(Some("ann"), priority(2));
    assert_eq!(fleet.explain(waiting).ahead, [other]);
    assert_eq!(fleet.explain(waiting).limits, [JobLimit::Priority { requested: 100, max: 2 }]);
    assert_eq!(view::job(&fleet.state, &fleet.liveness, fleet.job(waiting)).priority, 2);
    assert_eq!(yields(&fleet.settle()), [running]);
    fleet.limit(Some("ann"), NONE);
    assert_eq!(fleet.explain(other).ahead, [waiting]);
}

#[test]
fn jobs_beyond_the_limit_of_gpus_wait_and_hold_up_nobody() {
    let mut fleet = fleet(&[("a", gpu(10.0)), ("b", gpu(10.0))]);
    fleet.limit(None, gpus(1));
    let first = run(&mut fleet, "ann", urgent(1.0, 9));
    let second = run(&mut fleet, "ann", urgent(1.0, 9));
    let why = fleet.explain(second);
    assert_eq!(why.summary, "limit of 1 GPU for `ann`, 1 in use");
    assert!(why.start_note.unwrap().contains("limit of GPUs"));
    let assign = Command::Assign {
        job: second,
        agent: name("b"),
        vram_bytes: fleetune_shared::ByteSize(1),
        now_ms: fleet.now_ms,
    };
    assert!(fleet.apply(assign).reply.is_err(), "a plan from before the limit is obsolete");

    let other = fleet.submit(of("bob", needs(1.0)));
    assert_eq!(fleet.explain(other).ahead, []);
    fleet.settle();
    fleet.start(other);
    fleet.wait(Policy::RUN_MS_MIN);
    assert_eq!(yields(&fleet.settle()), []);
    fleet.finish(first);
    fleet.settle();
    assert_eq!(fleet.place(second), Some("a"));
}

#[test]
fn a_waiting_job_keeps_its_users_last_gpu_from_later_ones() {
    let mut fleet = fleet(&[("large", gpu(20.0)), ("small", gpu(5.0))]);
    fleet.limit(Some("ann"), gpus(1));
    run(&mut fleet, "bob", needs(10.0));
    run(&mut fleet, "ann", needs(10.0));
    let later = run(&mut fleet, "ann", needs(1.0));
    let why = fleet.explain(later).summary;
    assert!(why.starts_with("limit of 1 GPU for `ann`, 0 in use; the user's earlier"), "{why}");
}

#[test]
fn a_job_on_a_shared_gpu_counts_as_one_gpu() {
    let mut fleet = Fleet::with(&[("a", 10.0)]);
    fleet.limit(None, gpus(2));
    let jobs = [(); 3].map(|()| fleet.submit(of("ann", needs(1.0))));
    fleet.settle();
    assert_eq!(jobs.map(|id| is_queued(fleet.job(id))), [false, false, true]);
}

#[test]
fn a_long_queue_beyond_the_limit_names_it_for_every_job() {
    let mut fleet = fleet(&[("a", gpu(10.0))]);
    fleet.limit(None, gpus(0));
    let (request, specs) =
        (fleetune_shared::RequestId("r".into()), vec![of("ann", needs(1.0)); 300]);
    fleet.apply(Command::Submit { request, specs, now_ms: fleet.now_ms });
    assert_eq!(fleet.settle(), []);
    let last = view::job(&fleet.state, &fleet.liveness, fleet.job(JobId(300)));
    assert_eq!(last.waiting.unwrap(), "limit of 0 GPUs for `ann`, 0 in use");
}

#[test]
fn the_forecast_follows_the_limits_also_on_a_draining_agent() {
    let mut fleet = fleet(&[("a", gpu(10.0)), ("b", gpu(10.0)), ("c", gpu(10.0))]);
    fleet.limit(None, Limits { job_ms_max: Some(2 * HOUR), ..gpus(1) });
    let [_, second, third] = [(); 3].map(|()| run(&mut fleet, "ann", needs(1.0)));
    let expected = [2, 4].map(|hours| Some(fleet.now_ms + hours * HOUR));
    for draining in [false, true] {
        fleet.apply(Command::Drain { agent: name("a"), draining });
        assert_eq!([second, third].map(|id| fleet.explain(id).expected_start_ms), expected);
    }
}

#[test]
fn the_time_left_ends_at_the_time_limit() {
    let mut fleet = fleet(&[("a", gpu(10.0))]);
    let job = run(&mut fleet, "ann", needs(1.0));
    fleet.wait(HOUR);
    let left = |fleet: &Fleet| {
        let end =
            fleetune_scheduler::time_left::expected_end_ms(fleet.job(job), Some(3), fleet.now_ms);
        end.unwrap() - fleet.now_ms
    };
    let unlimited = left(&fleet);
    fleet.limit(None, time(2 * HOUR + unlimited));
    assert_eq!(left(&fleet), unlimited);
    fleet.limit(None, time(HOUR + MINUTE));
    assert_eq!(left(&fleet), MINUTE);
}

#[test]
fn time_counts_over_all_attempts_and_ends_with_the_weights() {
    let mut fleet = fleet(&[("a", gpu(10.0))]);
    fleet.limit(None, time(20 * HOUR));
    let job = run(&mut fleet, "ann", needs(1.0));
    let artifact = checkpoint_with(4, "report.json adapter_config.json");
    fleet.report(job, 1, "a", Report::Checkpoint { artifact });
    for _ in 0..19 {
        fleet.wait(HOUR);
        fleet.release(job);
        fleet.wait(MINUTE);
        fleet.settle();
        fleet.start(job);
    }
    fleet.wait(HOUR - 1);
    assert_eq!(yields(&fleet.settle()), []);
    fleet.wait(1);
    assert_eq!(yields(&fleet.settle()), [job]);
    fleet.release(job);
    fleet.end_stops(&TrainSummary::default());
    assert!(fleet.job(job).has_result());
    assert_eq!(fleet.job(job).gpu_ms(fleet.now_ms), 20 * HOUR);
    assert!(fleet.explain(job).summary.contains("stopped at its time limit of 20 h"));
}

#[test]
fn a_waiting_job_without_a_checkpoint_fails_at_a_lowered_time_limit() {
    let mut fleet = fleet(&[("a", gpu(10.0))]);
    let job = run(&mut fleet, "ann", needs(1.0));
    fleet.wait(2 * HOUR);
    fleet.release(job);
    fleet.limit(Some("ann"), time(HOUR));
    fleet.settle();
    fleet.end_stops(&TrainSummary::default());
    assert_eq!((&fleet.job(job).phase, fleet.job(job).attempt.0), (&Phase::Failed, 1));
    let why = fleet.explain(job).summary;
    assert!(why.contains("time limit of 1 h without a checkpoint"), "{why}");
}

#[test]
fn a_job_that_is_expected_to_need_longer_is_told_so() {
    let mut fleet = fleet(&[("a", gpu(10.0))]);
    fleet.version = env!("CARGO_PKG_VERSION");
    let measured = run(&mut fleet, "ann", asks(1.0, "max_steps: 10"));
    fleet.wait(HOUR);
    fleet.report(measured, 1, "a", finished());
    fleet.limit(None, time(2 * HOUR));
    let ends_early = [10, 30].map(|steps| {
        let job = fleet.submit(of("ann", asks(1.0, &format!("max_steps: {steps}"))));
        fleet.explain(job).limits[0].ends_job_early()
    });
    assert_eq!(ends_early, [false, true]);
}
