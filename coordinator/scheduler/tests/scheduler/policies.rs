//! Order of jobs, anti-affinity and preemption.

pub(crate) mod bookings;
mod limits;
mod repos;
pub(crate) mod servers;

use crate::scenario::{Fleet, asks, gpu, is_queued, name, needs, of, offer, urgent};
use crate::speed::measure;
use fleetune_scheduler::state::stored::read_command;
use fleetune_scheduler::state::{Command, Effect, Refusal, State, StopReason, Submitted};
use fleetune_shared::view::Verdict;
use fleetune_shared::{
    ArtifactFile, Attempt, BlobHash, ByteSize, Input, InputRole, JobSpec, Offer,
};

const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;

fn fleet(offers: &[(&str, Offer)]) -> Fleet {
    let mut fleet = Fleet::new();
    for (agent, offer) in offers {
        fleet.join_with(agent, offer.clone(), &[]);
    }
    fleet
}

// ── several jobs on a GPU ──

#[test]
fn gpu_runs_one_job_by_default() {
    let mut fleet = fleet(&[("one", gpu(24.0))]);
    let first = fleet.submit(needs(4.0));
    let second = fleet.submit(needs(4.0));
    fleet.settle();
    assert_eq!((fleet.place(first), fleet.place(second)), (Some("one"), None));
    let why = fleet.explain(second);
    assert_eq!(why.summary, "all GPUs are busy");
    assert_eq!(why.gpus[0].verdict, Verdict::Full);
    assert!(why.hint.unwrap().contains("owner restarts the agent with --max-jobs-per-gpu 2"));

    let shared = Offer { max_jobs_per_gpu: Some(2), ..gpu(24.0) };
    fleet.apply(Command::Offer { agent: name("one"), offer: shared });
    fleet.settle();
    let third = fleet.submit(needs(4.0));
    fleet.settle();
    assert_eq!((fleet.place(second), fleet.place(third)), (Some("one"), None));
}

#[test]
fn a_gpu_that_takes_fewer_jobs_than_it_has_lets_them_end() {
    let mut fleet = fleet(&[("one", Offer { max_jobs_per_gpu: Some(2), ..offer(10.0) })]);
    let jobs = [1.0, 1.0, 1.0].map(|gib| fleet.submit(needs(gib)));
    fleet.settle();
    let fewer = Offer { max_jobs_per_gpu: Some(1), ..offer(10.0) };
    fleet.apply(Command::Offer { agent: name("one"), offer: fewer });
    fleet.finish(jobs[0]);
    fleet.settle();
    assert!(is_queued(fleet.job(jobs[2])), "one still runs");
    fleet.finish(jobs[1]);
    fleet.settle();
    assert_eq!(fleet.place(jobs[2]), Some("one"));
}

#[test]
fn a_reservation_beyond_a_gpus_slots_is_refused_by_the_log_too() {
    let mut fleet = fleet(&[("one", gpu(24.0))]);
    let jobs = [fleet.submit(needs(1.0)), fleet.submit(needs(1.0))];
    let reservation =
        |job| Command::Assign { job, agent: name("one"), vram_bytes: ByteSize(1 << 30), now_ms: 0 };
    assert!(fleet.apply(reservation(jobs[0])).reply.is_ok());
    let refused = fleet.apply(reservation(jobs[1])).reply;
    assert!(matches!(refused, Err(Refusal::Unplaceable { .. })), "{refused:?}");
}

// ── fair share ──

#[test]
fn users_take_turns_and_each_ones_jobs_go_in_order() {
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    let ann: Vec<_> = (0..3).map(|_| fleet.submit(of("ann", needs(9.0)))).collect();
    let bob: Vec<_> = (0..2).map(|_| fleet.submit(of("bob", needs(9.0)))).collect();
    for expected in [ann[0], bob[0], ann[1], bob[1], ann[2]] {
        fleet.settle();
        assert_eq!(fleet.place(expected), Some("one"), "job {expected}");
        fleet.wait(HOUR);
        fleet.finish(expected);
    }
}

#[test]
fn when_several_gpus_are_free_at_once_they_are_shared_too() {
    let mut fleet = Fleet::with(&[("a", 10.0), ("b", 10.0), ("c", 10.0), ("d", 10.0)]);
    let ann: Vec<_> = (0..4).map(|_| fleet.submit(of("ann", needs(9.0)))).collect();
    let bob: Vec<_> = (0..4).map(|_| fleet.submit(of("bob", needs(9.0)))).collect();
    fleet.settle();
    let placed = |jobs: &[_]| jobs.iter().filter(|id| fleet.place(**id).is_some()).count();
    assert_eq!((placed(&ann), placed(&bob)), (2, 2));
}

#[test]
fn past_usage_decays() {
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    let long = fleet.submit(of("ann", needs(9.0)));
    fleet.settle();
    fleet.wait(10 * HOUR);
    fleet.finish(long);
    let had = fleet.state.fair_share_usage("ann", fleet.now_ms);
    assert_eq!(had, 9 * 1024 * 36_000);
    assert_eq!(fleet.state.fair_share_usage("ann", fleet.now_ms + DAY), had / 2);
    assert_eq!(fleet.state.fair_share_usage("bob", fleet.now_ms), 0);
}

#[test]
fn fair_share_explanation_names_the_user_ahead() {
    let mut fleet = Fleet::with(&[("one", 20.0)]);
    let running = fleet.submit(of("ann", needs(10.0)));
    fleet.settle();
    let slim = fleet.submit(of("ann", needs(8.0)));
    let wide = fleet.submit(of("bob", needs(15.0)));
    fleet.settle();
    assert_eq!((fleet.place(slim), fleet.place(wide)), (None, None));
    let why = fleet.explain(slim).summary;
    let who = "of `bob`, whose fair-share usage is lower than that of `ann`";
    assert_eq!(why, format!("a GPU is reserved for job {wide} {who}"));
    fleet.finish(running);
}

// ── priorities ──

#[test]
fn dstack_4246_a_less_urgent_job_never_grabs_a_gpu_that_a_more_urgent_one_could_use() {
    let mut fleet = Fleet::with(&[("large", 24.0), ("small", 10.0)]);
    let running = fleet.submit(needs(20.0));
    fleet.settle();
    let urgent_job = fleet.submit(urgent(18.0, 5));
    let fillers: Vec<_> = (0..6).map(|_| fleet.submit(needs(6.0))).collect();
    fleet.settle();
    assert_eq!(fleet.place(fillers[0]), Some("small"), "which the urgent one cannot use");
    // The GPU becomes available while small jobs are queued. The order of the reports must not
    // matter.
    fleet.finish(running);
    fleet.finish(fillers[0]);
    fleet.settle();
    assert_eq!(fleet.place(urgent_job), Some("large"));
    assert_eq!(fleet.place(fillers[1]), Some("small"));
    assert!(fillers[2..].iter().all(|id| fleet.place(*id).is_none()));
}

#[test]
fn every_job_starts_eventually() {
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    let mut running = fleet.submit(urgent(9.0, 1));
    fleet.settle();
    let patient = fleet.submit(needs(9.0));
    for day in 0..3 {
        let next = fleet.submit(urgent(9.0, 1));
        fleet.wait(DAY);
        fleet.finish(running);
        fleet.settle();
        if fleet.place(patient).is_some() {
            assert_eq!(day, 1, "after more than a day it is as urgent, and older");
            return;
        }
        running = next;
    }
    panic!("starved");
}

// ── preemption ──

/// Returns a fleet with a job of priority 0 that has run for `ran_ms`, and a waiting urgent job.
fn pressed(ran_ms: u64) -> (Fleet, fleetune_shared::JobId, fleetune_shared::JobId) {
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    let humble = fleet.submit(needs(9.0));
    fleet.settle();
    fleet.start(humble);
    fleet.wait(ran_ms);
    let pressing = fleet.submit(urgent(9.0, 1));
    (fleet, humble, pressing)
}

#[test]
fn preempted_job_resumes_from_its_checkpoint() {
    let (mut fleet, humble, pressing) = pressed(11 * MINUTE);
    let effects = fleet.settle();
    let asked = Effect::Stop {
        agent: name("one"),
        job: humble,
        attempt: Attempt(1),
        reason: StopReason::Yield,
    };
    assert_eq!(effects.iter().filter(|e| **e == asked).count(), 1, "asked once: {effects:?}");
    assert_eq!(fleet.place(humble), Some("one"), "until it has written its checkpoint");
    let why = fleet.explain(pressing);
    let humbly =
        format!("job {humble} was asked to write a checkpoint and free memory for this job");
    assert_eq!(why.summary, humbly);
    assert_eq!(why.expected_start_ms, Some(fleet.state.clock_ms()));
    assert!(fleet.explain(humble).summary.contains(&format!("free memory for job {pressing}")));

    fleet.checkpoint(humble, 7);
    fleet.release(humble);
    fleet.settle();
    assert_eq!(fleet.place(pressing), Some("one"));
    assert!(is_queued(fleet.job(humble)));
    fleet.finish(pressing);
    fleet.settle();
    assert_eq!(fleet.place(humble), Some("one"));
    let humble = fleet.job(humble);
    assert_eq!(humble.checkpoint.as_ref().map(|c| c.step), Some(7), "nothing was lost");
    assert_eq!(humble.machine_failures, 0);
}

#[test]
fn a_job_that_has_just_begun_is_left_alone() {
    let (mut fleet, humble, pressing) = pressed(9 * MINUTE);
    fleet.settle();
    assert!(!fleet.state.has_pending_preemption(pressing));
    fleet.wait(2 * MINUTE);
    fleet.settle();
    assert!(fleet.state.has_pending_preemption(pressing));
    assert_eq!(fleet.place(humble), Some("one"));
}

#[test]
fn an_equally_urgent_job_waits() {
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    let first = fleet.submit(urgent(9.0, 1));
    fleet.settle();
    fleet.start(first);
    fleet.wait(HOUR);
    let second = fleet.submit(urgent(9.0, 1));
    fleet.settle();
    assert!(!fleet.state.has_pending_preemption(second));
}

#[test]
fn only_as_many_are_preempted_as_must_and_those_that_began_last() {
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    let mut started = Vec::new();
    for _ in 0..3 {
        started.push(fleet.submit(needs(3.0)));
        fleet.settle();
        fleet.start(started[started.len() - 1]);
        fleet.wait(HOUR);
    }
    let pressing = fleet.submit(urgent(5.0, 1));
    let effects = fleet.settle();
    let asked: Vec<_> = effects
        .iter()
        .filter_map(|e| match e {
            Effect::Stop { job, reason: StopReason::Yield, .. } => Some(*job),
            _ => None,
        })
        .collect();
    assert_eq!(asked, [started[2], started[1]]);
    for id in asked {
        fleet.release(id);
    }
    fleet.settle();
    assert_eq!((fleet.place(pressing), fleet.place(started[0])), (Some("one"), Some("one")));
}

#[test]
fn missed_preemption_is_resent() {
    let (mut fleet, humble, _) = pressed(HOUR);
    fleet.settle();
    let applied = fleet.join("one", 10.0, &[(humble, Attempt(1))]);
    let again = |e: &Effect| matches!(e, Effect::Stop { reason: StopReason::Yield, .. });
    assert!(applied.effects.iter().any(again), "{:?}", applied.effects);
}

// ── requirements ──

#[test]
fn placement_respects_requirements() {
    let ada = |gib| {
        let mut offer = gpu(gib);
        offer.gpu.name = "NVIDIA RTX 4000 Ada".into();
        offer.gpu.compute_capability = Some((8, 9));
        offer
    };
    let night = Offer { labels: ["night".to_owned()].into(), ..offer(10.0) };
    let mut fleet = fleet(&[("ada", ada(20.0)), ("night", night), ("plain", offer(10.0))]);
    let by_name = fleet.submit(asks(2.0, "gpu: rtx 4000"));
    let by_label = fleet.submit(asks(2.0, "labels: [night]"));
    let by_capability = fleet.submit(asks(2.0, "min_compute_capability: 8.0"));
    fleet.settle();
    assert_eq!(fleet.place(by_name), Some("ada"));
    assert_eq!(fleet.place(by_label), Some("night"));
    assert_eq!(fleet.place(by_capability), None, "`ada` takes one at once");
    let verdicts: Vec<_> = fleet.explain(by_capability).gpus.iter().map(|c| c.verdict).collect();
    assert_eq!(verdicts, [Verdict::Full, Verdict::Unsuitable, Verdict::Unsuitable]);
}

#[test]
fn unsatisfiable_requirements_are_refused_with_a_reason() {
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    let Submitted::Refused(why) = fleet.try_submit(asks(1.0, "labels: [night]")) else { panic!() };
    let expected =
        "no GPU of the fleet meets the requirements of `needs-1`: `one` lacks the label night";
    assert_eq!(why.summary, expected);
}

#[test]
fn anti_affinity_separates_jobs() {
    let mut fleet = Fleet::with(&[("a", 20.0), ("b", 20.0)]);
    let apart: Vec<_> = (0..3).map(|_| fleet.submit(asks(4.0, "anti_affinity: noisy"))).collect();
    let other = fleet.submit(needs(4.0));
    fleet.settle();
    assert_eq!((fleet.place(apart[0]), fleet.place(apart[1])), (Some("a"), Some("b")));
    assert_eq!(fleet.place(apart[2]), None);
    let why = fleet.explain(apart[2]).summary;
    assert!(why.ends_with("runs another job of `noisy` (anti-affinity)"), "{why}");
    assert!(fleet.place(other).is_some());
    fleet.finish(apart[1]);
    fleet.settle();
    assert_eq!(fleet.place(apart[2]), Some("b"));
}

#[test]
fn an_urgent_job_preempts_one_with_its_own_anti_affinity() {
    let mut fleet = Fleet::with(&[("a", 10.0)]);
    let spec = asks(8.0, "anti_affinity: noisy");
    let running = fleet.submit(spec.clone());
    fleet.settle();
    fleet.start(running);
    fleet.wait(HOUR);
    let urgent = fleet.submit(JobSpec { priority: 9, ..spec });
    fleet.settle();
    assert_eq!(fleet.job(running).lease().unwrap().preempted_by, Some(urgent));
}

#[test]
fn among_equals_the_gpu_that_keeps_the_base_goes_first() {
    let base = BlobHash([7; 32]);
    let file = |n| {
        let blob = BlobHash([n; 32]);
        let file = ArtifactFile {
            name: format!("{n}.safetensors").try_into().unwrap(),
            blob,
            bytes: ByteSize(u64::from(n) << 20),
        };
        Input { role: InputRole::Model, file }
    };
    let spec = || JobSpec { inputs: vec![file(1), file(7), file(3)], ..needs(6.0) };
    let keeper = Offer { blobs_cached: [base].into(), ..offer(10.0) };
    let mut fleet =
        fleet(&[("a", offer(10.0)), ("b", offer(10.0)), ("c", keeper), ("wide", offer(20.0))]);
    let jobs = [(); 3].map(|()| fleet.submit(spec()));
    fleet.settle();
    assert_eq!(jobs.map(|id| fleet.place(id).unwrap()), ["c", "a", "b"]);
}

// ── backfilling by time ──

/// Returns a full GPU whose job has a known end, and a job that waits for it.
fn paced() -> (Fleet, fleetune_shared::JobId) {
    let mut fleet = Fleet::with(&[("one", 20.0)]);
    // The GPU computes 1000 tokens per second.
    let first = asks(1.0, "max_steps: 10\nper_device_train_batch_size: 1");
    measure(&mut fleet, &["one"], &first, 10_240);
    let running = fleet.submit(needs(10.0));
    fleet.settle();
    fleet.start(running);
    fleet.wait(10 * MINUTE);
    fleet.checkpoint(running, 5);
    let wide = fleet.submit(needs(15.0));
    (fleet, wide)
}

#[test]
fn start_time_follows_the_speed_of_running_jobs() {
    let (mut fleet, wide) = paced();
    fleet.settle();
    // Five of ten steps took ten minutes.
    assert_eq!(fleet.explain(wide).expected_start_ms, Some(fleet.now_ms + 10 * MINUTE));
}

#[test]
fn short_job_is_backfilled() {
    let (mut fleet, wide) = paced();
    // 100 steps of 1024 tokens take two minutes, 1000 steps take twenty.
    let brief = "max_steps: 100\nper_device_train_batch_size: 1";
    let long = "max_steps: 1000\nper_device_train_batch_size: 1";
    let lasting = fleet.submit(asks(8.0, long));
    let passing = fleet.submit(asks(8.0, brief));
    let unknown = fleet.submit(needs(8.0));
    fleet.settle();
    assert_eq!(fleet.place(wide), None);
    assert_eq!(fleet.place(lasting), None, "it would still be there in ten minutes");
    assert_eq!(fleet.place(unknown), None, "its end is unknown");
    assert_eq!(fleet.place(passing), Some("one"));
}

// ── clocks ──

const YEAR: u64 = 365 * DAY;

/// Checks that fair share and preemption work, whatever happened before.
fn is_fair_and_urgent(fleet: &mut Fleet) {
    let before = fleet.state.fair_share_usage("eve", fleet.now_ms);
    let humble = fleet.submit(of("eve", needs(9.0)));
    fleet.settle();
    fleet.start(humble);
    fleet.wait(HOUR);
    let had = fleet.state.fair_share_usage("eve", fleet.now_ms) - before;
    assert_eq!(had, 9 * 1024 * 2 * 3600, "an hour, and one in advance");
    let pressing = fleet.submit(urgent(9.0, 1));
    fleet.settle();
    assert!(fleet.state.has_pending_preemption(pressing));
    fleet.release(humble);
    fleet.settle();
    assert_eq!(fleet.place(pressing), Some("one"));
    fleet.finish(pressing);
    fleet.settle();
    fleet.finish(humble);
}

#[test]
fn a_clock_that_was_years_off_spoils_nothing_for_good() {
    for wrong_ms in [10 * YEAR, DAY] {
        let mut fleet = Fleet::with(&[("one", 10.0)]);
        fleet.now_ms = 5 * YEAR;
        fleet.wait(0);
        let running = fleet.submit(of("ann", needs(9.0)));
        let waiting = fleet.submit(of("bob", needs(9.0)));
        fleet.settle();
        fleet.start(running);
        // The coordinator restarts with a wrong clock, and later with the right one.
        let right_ms = std::mem::replace(&mut fleet.now_ms, wrong_ms);
        fleet.wait(MINUTE);
        fleet.settle();
        let newer = fleet.submit(urgent(9.0, 1));
        fleet.settle();
        fleet.now_ms = right_ms + MINUTE;
        fleet.wait(0);
        fleet.settle();
        let ann = fleet.state.fair_share_usage("ann", fleet.now_ms);
        assert!(ann <= 9 * 1024 * 2 * 3600, "charged for {ann} MiB·s");
        for job in [running, newer, waiting] {
            assert_eq!(fleet.place(job), Some("one"), "job {job} at {wrong_ms}");
            assert!(fleet.job(job).submitted_ms <= fleet.now_ms);
            fleet.finish(job);
            fleet.settle();
        }
        is_fair_and_urgent(&mut fleet);
    }
}

#[test]
fn a_snapshot_from_a_clock_that_was_ahead_recovers() {
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    fleet.now_ms = 15 * YEAR;
    fleet.wait(0);
    let running = fleet.submit(of("eve", needs(9.0)));
    fleet.settle();
    fleet.start(running);
    // State as versions up to 0.1.0 stored it: later events have the wrong time too, and ten years
    // of use were charged.
    let mut value = serde_json::to_value(&fleet.state).unwrap();
    value["usages"] = serde_json::json!({"eve": {"mib_s": 1u64 << 45, "hour": 15 * YEAR / HOUR}});
    fleet.state = serde_json::from_value(value).unwrap();
    fleet.now_ms = 5 * YEAR;
    fleet.wait(0);
    fleet.settle();
    let lease = fleet.job(running).lease().unwrap();
    assert!(lease.since_ms <= fleet.now_ms && fleet.state.clock_ms() == fleet.now_ms);
    fleet.finish(running);
    is_fair_and_urgent(&mut fleet);
}

// ── older logs and snapshots ──

#[test]
fn logs_and_snapshots_of_before_are_read() {
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    let job = fleet.submit(needs(6.0));
    fleet.settle();
    let mut value = crate::scenario::with_whole_jobs(&fleet.state);
    let top = value.as_object_mut().unwrap();
    top.remove("clock_ms");
    top.remove("usages");
    let agent = top["agents"]["one"].as_object_mut().unwrap();
    agent.remove("speed");
    let offer = agent["offer"].as_object_mut().unwrap();
    for key in ["max_jobs_per_gpu", "labels", "blobs_cached", "share"] {
        offer.remove(key);
    }
    let stored = top["jobs"][job.to_string()].as_object_mut().unwrap();
    stored.remove("progress");
    stored["spec"].as_object_mut().unwrap().remove("user");
    let lease = stored["phase"].as_object_mut().unwrap();
    for key in ["since_ms", "ends_ms", "preempted_by"] {
        lease.remove(key);
    }
    let read: State = serde_json::from_value(value).unwrap();
    assert_eq!(read.vram_bytes_reserved(&name("one")), 6 << 30);
    assert_eq!(read.jobs_on(&name("one")).count(), 1);

    let assign = r#"{"command":"assign","job":1,"agent":"one","vram_bytes":5}"#;
    assert!(read_command(serde_json::from_str(assign).unwrap()).is_ok());
}
