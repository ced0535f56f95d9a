//! Training with `use_idle_gpus`.

use std::ops::RangeInclusive;

use fleetune_scheduler::placement::Policy;
use fleetune_scheduler::state::workers::agents_of_workers;
use fleetune_scheduler::state::{Command, Report};
use fleetune_scheduler::view;
use fleetune_shared::{FailureKind, JobId, JobSpec, Limits, LinkServer, Offer, Work, WorkerLinks};

use super::simulation::{Simulation, generation};
use crate::calibration::took;
use crate::scenario::{Fleet, GIB, gpu, name, needs, of, recipe};

/// Returns a GPU whose agent has a process of its own and `--share`.
pub(crate) fn shared_gpu(gib: f64, agent: &str) -> Offer {
    let process = agent.bytes().map(u64::from).sum();
    let worker_links = Some(WorkerLinks {
        process,
        server: Some(LinkServer { address: format!("{agent}:7071"), agent: name(agent) }),
    });
    Offer { worker_links, ..gpu(gib) }
}

fn training(keys: &str) -> JobSpec {
    let recipe = Box::new(recipe(&format!("use_idle_gpus: true\n{keys}")));
    JobSpec { work: Work::Train { recipe }, user: "ann".into(), ..needs(6.0) }
}

fn pool(offers: impl IntoIterator<Item = Offer>) -> Simulation {
    let mut fleet = Fleet::new();
    (fleet.version, fleet.stopwatch) = (env!("CARGO_PKG_VERSION"), Some((1, 0)));
    let count = offers
        .into_iter()
        .zip(0..)
        .map(|(it, at)| fleet.join_with(&format!("gpu{at}"), it, &[]))
        .count();
    Simulation::on(fleet, 12_800, &vec![10.0; count])
}

fn equal_gpus(count: usize) -> Simulation {
    pool((0..count).map(|at| shared_gpu(10.0, &format!("gpu{at}"))))
}

fn start(it: &mut Simulation, spec: JobSpec) -> JobId {
    let id = it.fleet.submit(spec);
    it.lead();
    it.fleet.start(id);
    it.run(20);
    id
}

/// Returns a training that runs on `count` equal GPUs.
fn begun(count: usize) -> (Simulation, JobId) {
    let mut it = equal_gpus(count);
    let id = start(&mut it, training(""));
    assert_eq!(it.workers(id).len(), count - 1);
    (it, id)
}

fn end_worker(it: &mut Simulation, id: JobId, kind: FailureKind) -> String {
    let worker = it.workers(id)[0];
    let agent = it.fleet.place(worker).unwrap().to_owned();
    let report = Report::Failed { kind, message: "it saves no time".into(), vram_bytes_peak: None };
    it.fleet.report(worker, it.fleet.job(id).attempt.0, &agent, report).reply.unwrap();
    agent
}

#[test]
fn users_see_one_job_whose_workers_take_no_job_number() {
    let (mut it, id) = begun(3);
    it.elect();
    let (state, liveness) = (&it.fleet.state, &it.fleet.liveness);
    assert!(view::agents(state, liveness).iter().all(|agent| agent.jobs == [id]));
    let shown = view::job(state, liveness, it.fleet.job(id));
    assert_eq!(
        (shown.agent.unwrap().as_str(), shown.gpu_ms),
        (it.fleet.place(id).unwrap(), 60_000)
    );
    assert_eq!(agents_of_workers(state, id).unwrap().len(), 3);
    assert!(it.fleet.explain(id).summary.contains(", and also on `gpu"));
    for agent in state.agents() {
        let lists = Vec::from_iter(state.peers_on(&agent.name).map(|(_, peers)| peers.len()));
        assert_eq!(lists, [2]);
    }
    let workers = it.workers(id);
    it.fleet.finish(id);
    // The coordinator then deletes their logs.
    assert!(workers.iter().all(|worker| it.fleet.state.was_removed(*worker)));
    assert!(it.fleet.state.agents().all(|agent| it.fleet.state.jobs_on(&agent.name).count() == 0));
    let job = it.fleet.job(id);
    assert_eq!((job.attempts.len(), job.gpu_ms(it.fleet.now_ms)), (1, 60_000));
    let generating = it.fleet.submit(generation());
    it.run(60);
    assert_eq!((it.workers(generating).len(), it.fleet.submit(needs(1.0))), (3, JobId(id.0 + 2)));
}

#[test]
fn a_waiting_job_gets_the_gpu_of_a_worker_at_once() {
    let (mut it, id) = begun(3);
    let [first, second, third] = [(); 3].map(|()| it.fleet.submit(of("bob", needs(6.0))));
    it.lead();
    assert!(it.workers(id).is_empty() && it.fleet.job(id).is_running());
    assert_eq!(
        [first, second, third].map(|job| it.fleet.place(job).is_some()),
        [true, true, false]
    );
    it.fleet.apply(Command::Cancel { job: third, now_ms: it.fleet.now_ms });
    it.fleet.apply(Command::Cancel { job: first, now_ms: it.fleet.now_ms });
    it.lead();
    assert_eq!(it.workers(id).len(), 1);
}

#[test]
fn two_trainings_divide_the_idle_gpus() {
    let (mut it, first) = begun(6);
    let second = start(&mut it, training(""));
    assert_eq!([first, second].map(|id| it.workers(id).len()), [2, 2]);
}

#[test]
fn workers_count_towards_the_limits_of_gpus_and_of_time() {
    let (mut it, id) = begun(4);
    it.fleet.limit(Some("ann"), Limits { gpus_max: Some(2), ..Limits::default() });
    it.lead();
    assert_eq!(it.workers(id).len(), 1);
    assert!(
        it.fleet.explain(id).summary.contains("at the limit of GPUs (the same holds for 1 more)")
    );
    it.fleet.limit(
        Some("ann"),
        Limits { gpus_max: Some(2), job_ms_max: Some(85_000), ..Limits::default() },
    );
    it.run(2);
    assert!(it.fleet.job(id).stop.is_none());
    it.run(4);
    assert!(it.fleet.job(id).stop.is_some());
}

/// Returns a training on one of four GPUs, whose user has a limit of seconds.
fn limited(seconds: u64) -> (Simulation, JobId) {
    let mut it = equal_gpus(4);
    it.fleet.limit(Some("ann"), Limits { job_ms_max: Some(1_000 * seconds), ..Limits::default() });
    let id = it.fleet.submit(training(""));
    it.lead();
    it.fleet.start(id);
    (it, id)
}

/// Lets each step take 10 s, and returns the number of workers after it.
fn workers_after(it: &mut Simulation, id: JobId, steps: RangeInclusive<u64>) -> Vec<usize> {
    Vec::from_iter(steps.map(|step| {
        it.run(10);
        it.fleet.checkpoint(id, step);
        it.lead();
        it.workers(id).len()
    }))
}

#[test]
fn workers_use_only_the_hours_that_a_job_can_spare() {
    // Alone, the ten steps take 100 s.
    for (limit_s, workers) in
        [(1_000, [0, 0, 0, 3, 3, 3, 3, 3, 3]), (200, [0, 0, 0, 3, 3, 3, 0, 0, 0]), (110, [0; 9])]
    {
        let (mut it, id) = limited(limit_s);
        assert_eq!(workers_after(&mut it, id, 1..=9), workers, "{limit_s}");
        assert!(it.fleet.job(id).stop.is_none(), "{limit_s}");
        assert_eq!(it.fleet.explain(id).summary.contains("limit of hours"), workers[8] == 0);
    }
}

#[test]
fn a_later_attempt_and_a_new_leader_time_a_limited_job_again() {
    for (loses_lead, workers) in [(true, 2), (false, 3)] {
        let (mut it, id) = limited(1_000);
        assert_eq!(workers_after(&mut it, id, 1..=4), [0, 0, 0, 3]);
        if loses_lead {
            let agent = it.fleet.place(id).unwrap().to_owned();
            it.lose(&agent);
            it.lead();
            it.fleet.start(id);
        } else {
            it.elect();
        }
        assert_eq!(workers_after(&mut it, id, 5..=8), [0, 0, 0, workers]);
    }
}

#[test]
fn a_lead_corrects_estimates_but_lowers_them_only_without_workers() {
    let job = || training("gradient_checkpointing: none\nmax_length: 1024");
    // Returns the next reservation in hundredths of the estimate.
    let next_reservation = |gpus: usize, peak_gib: f64| {
        let mut it = equal_gpus(gpus);
        for _ in 0..12 {
            let id = it.fleet.submit(job());
            it.lead();
            it.fleet.start(id);
            let agent = it.fleet.place(id).unwrap().to_owned();
            it.fleet.report(id, 1, &agent, took(peak_gib, Some((1024, 4.0)))).reply.unwrap();
        }
        let id = it.fleet.submit(job());
        it.lead();
        (100 * it.fleet.job(id).lease().unwrap().vram_bytes.0 + GIB) / (6 * GIB)
    };
    let found =
        [(1, 5.0), (2, 5.0), (1, 3.0), (2, 3.0)].map(|(gpus, gib)| next_reservation(gpus, gib));
    assert_eq!(found, [127, 127, 77, 100]);
}

#[test]
fn the_end_of_a_worker_leaves_its_job_alone_and_its_gpu_rests() {
    for kind in [FailureKind::Input, FailureKind::Machine] {
        let (mut it, id) = begun(2);
        for (ran_seconds, rest_seconds) in [(0, 60), (0, 240), (1_800, 60)] {
            it.fleet.wait(1_000 * ran_seconds);
            let agent = end_worker(&mut it, id, kind);
            let job = it.fleet.job(id);
            assert!(job.is_running() && job.failure.is_none() && job.avoids.is_empty());
            let summary = it.fleet.explain(id).summary;
            assert!(
                summary
                    .contains(&format!("`{agent}` is idle, but it saves no time; the job tries")),
                "{summary}"
            );
            it.run(rest_seconds - 1);
            it.elect();
            assert!(it.workers(id).is_empty());
            it.run(3);
            assert_eq!(it.workers(id).len(), 1);
        }
    }
}

#[test]
fn a_worker_that_has_helped_for_long_clears_the_failures_on_its_agent() {
    let (mut it, id) = begun(2);
    end_worker(&mut it, id, FailureKind::Input);
    it.run(62);
    it.fleet.wait(1_800_000);
    let other = it.fleet.submit(of("bob", needs(6.0)));
    it.lead();
    it.fleet.apply(Command::Cancel { job: other, now_ms: it.fleet.now_ms });
    it.lead();
    end_worker(&mut it, id, FailureKind::Input);
    it.run(62);
    assert_eq!(it.workers(id).len(), 1);
}

#[test]
fn a_job_that_is_being_preempted_still_names_its_workers() {
    let mut it = pool([shared_gpu(20.0, "gpu0")]);
    let id = start(&mut it, training(""));
    it.fleet.join_with("gpu1", shared_gpu(10.0, "gpu1"), &[]);
    it.lead();
    it.fleet.wait(Policy::RUN_MS_MIN);
    it.fleet.submit(JobSpec { priority: 5, ..needs(18.0) });
    it.lead();
    assert!(it.fleet.job(id).lease().unwrap().preempted_by.is_some());
    let summary = it.fleet.explain(id).summary;
    assert!(summary.contains(", and also on `gpu"), "{summary}");
}

#[test]
fn workers_end_with_the_attempt_of_their_lead() {
    let (mut it, id) = begun(3);
    let (before, agent) = (it.workers(id), it.fleet.place(id).unwrap().to_owned());
    it.lose(&agent);
    assert!(it.workers(id).is_empty());
    it.lead();
    let [worker] = it.workers(id)[..] else { panic!("{:?}", it.workers(id)) };
    assert!(!before.contains(&worker));
    assert_eq!([id, worker].map(|job| it.fleet.job(job).attempt.0), [2, 2]);
    let agent = it.fleet.place(worker).unwrap().to_owned();
    it.lose(&agent);
    assert!(it.workers(id).is_empty() && it.fleet.place(id).is_some());
    assert_eq!(it.fleet.state.peers_on(&name(&agent)).count(), 0);
}

#[test]
fn an_idle_gpu_that_is_not_used_has_a_reason() {
    let of_process =
        |process| Offer { worker_links: Some(WorkerLinks { process, server: None }), ..gpu(10.0) };
    let shared = |gib| shared_gpu(gib, "any");
    for (offers, keys, why) in [
        ([of_process(1), of_process(1)], "", ", and also on `gpu"),
        ([of_process(1), of_process(2)], "", "is idle, but its agent needs --share"),
        (
            [shared(10.0), shared(10.0)],
            "lora_dropout: 0.1\ngradient_accumulation_steps: 1",
            "a step cannot be divided",
        ),
        ([shared(10.0), shared(2.0)], "", "is idle, but the job does not fit it"),
        (
            [shared(10.0), shared(10.0)],
            "task: kto\ngradient_accumulation_steps: 1",
            "a step cannot be divided",
        ),
    ] {
        let mut it = pool(offers);
        let id = start(&mut it, training(keys));
        let summary = it.fleet.explain(id).summary;
        assert!(summary.contains(why), "{summary}");
        assert_eq!(it.workers(id).len(), usize::from(why.contains("also")));
    }
}
