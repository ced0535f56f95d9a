//! Workers beside the other work of a fleet.

use fleetune_scheduler::placement::Policy;
use fleetune_scheduler::state::Command;
use fleetune_shared::{JobId, JobSpec, Limits, Offer};

use super::begun;
use super::simulation::{Simulation, generation};
use crate::moves::{job, measure, start};
use crate::scenario::{gpu, name, needs, of, urgent};

/// Seconds within which a worker of [`begun`] ends its part, and the next one starts.
const PART_AND_START: u64 = 35;

fn offer(it: &mut Simulation, agent: &str, offer: Offer) {
    it.fleet.apply(Command::Offer { agent: name(agent), offer }).reply.unwrap();
}

fn pause(it: &mut Simulation, agents: &[&str], paused: bool) {
    for agent in agents {
        it.fleet.apply(Command::Pause { agent: name(agent), paused }).reply.unwrap();
    }
}

/// Returns three measured cards, of which `gpu1` is four times as fast as the others.
fn one_fast_card() -> Simulation {
    let mut it = Simulation::new(128_000, &[10.0, 40.0, 10.0]);
    for (agent, step_ms) in [("gpu0", 4_000), ("gpu1", 1_000), ("gpu2", 4_000)] {
        measure(&mut it.fleet, agent, 0, step_ms);
    }
    it
}

fn attempts(it: &Simulation, jobs: &[JobId]) -> u32 {
    jobs.iter().map(|id| it.fleet.job(*id).attempt.0).sum()
}

#[test]
fn the_first_worker_leaves_the_only_gpu_that_a_job_fits() {
    let mut it = Simulation::new(12_800, &[10.0; 3]);
    offer(&mut it, "gpu0", gpu(24.0));
    pause(&mut it, &["gpu1", "gpu2"], true);
    let id = it.fleet.submit(generation());
    it.run(20);
    let large = it.fleet.submit(of("bob", needs(20.0)));
    it.run(30);
    assert_eq!((it.fleet.place(large), it.agents(id)), (None, vec!["gpu0"]));

    pause(&mut it, &["gpu1", "gpu2"], false);
    it.run(1);
    let summary = it.fleet.explain(large).summary;
    assert_eq!(summary, format!("gets `gpu0` when job {id} has finished its present part there"));
    it.run(15);
    assert_eq!((it.fleet.place(large), it.agents(id)), (Some("gpu0"), vec!["gpu1", "gpu2"]));
}

#[test]
fn a_waiting_job_gets_the_fastest_gpu_of_the_workers() {
    let mut it = one_fast_card();
    let id = it.fleet.submit(generation());
    it.run(40);
    let long = it.fleet.submit(of("bob", job(6.0, 3_000)));
    it.run(30);
    assert_eq!((it.fleet.place(long), it.agents(id)), (Some("gpu1"), vec!["gpu0", "gpu2"]));
    assert_eq!(attempts(&it, &[id]), 3);
}

#[test]
fn a_running_job_moves_to_the_faster_gpu_of_a_worker_only_if_moves_are_on() {
    for moves in [Some(Vec::new()), None] {
        let (mut it, are_on) = (one_fast_card(), moves.is_some());
        pause(&mut it, &["gpu1", "gpu2"], true);
        let long = it.fleet.submit(of("bob", job(6.0, 3_000)));
        it.fleet.settle();
        start(&mut it.fleet, long);
        pause(&mut it, &["gpu1", "gpu2"], false);
        let id = it.fleet.submit(generation());
        it.run(40);
        assert_eq!(it.agents(id), ["gpu1", "gpu2"]);
        it.fleet.moves = moves;
        it.run(30);
        let targets = Vec::from_iter(it.fleet.moves.iter().flatten().map(|it| it.to.as_str()));
        assert_eq!(targets, if are_on { vec!["gpu1"] } else { Vec::new() });
        assert_eq!((it.workers(id).len(), attempts(&it, &[id])), (2 - usize::from(are_on), 2));
    }
}

#[test]
fn generations_divide_the_gpus_by_priority_and_fair_share_and_then_keep_them() {
    for (user, priority, expected) in
        [("bob", 5, [1, 3]), ("bob", 0, [2, 2]), ("ann", 0, [2, 2]), ("bob", -1, [3, 1])]
    {
        let (mut it, first) = begun();
        let second = it.fleet.submit(JobSpec { priority, ..of(user, generation()) });
        it.run(2 * PART_AND_START);
        assert_eq!([first, second].map(|id| it.workers(id).len()), expected, "{user} {priority}");
        it.run(30);
        assert_eq!(attempts(&it, &[first, second]), 4 + expected[1] as u32, "{user} {priority}");
    }
}

#[test]
fn a_worker_leaves_its_place_in_the_limit_to_another_job_of_its_user() {
    let mut it = Simulation::new(12_800, &[10.0; 3]);
    offer(&mut it, "gpu2", gpu(24.0));
    it.fleet.limit(None, Limits { gpus_max: Some(2), ..Limits::default() });
    let id = it.fleet.submit(generation());
    it.run(40);
    assert_eq!(it.agents(id), ["gpu0", "gpu1"]);
    let large = it.fleet.submit(of("ann", needs(20.0)));
    it.run(PART_AND_START);
    assert_eq!((it.fleet.place(large), it.workers(id).len()), (Some("gpu2"), 1));
    assert_eq!(attempts(&it, &[id]), 2);
}

#[test]
fn a_job_that_waits_for_a_busy_gpu_ends_no_worker_of_its_user() {
    let mut it = Simulation::new(12_800, &[10.0; 4]);
    offer(&mut it, "gpu3", gpu(24.0));
    it.fleet.limit(None, Limits { gpus_max: Some(2), ..Limits::default() });
    it.fleet.submit(of("bob", needs(20.0)));
    let id = it.fleet.submit(generation());
    it.run(20);
    it.fleet.submit(of("ann", needs(20.0)));
    it.run(PART_AND_START);
    assert_eq!((it.workers(id).len(), attempts(&it, &[id])), (2, 2));
}

#[test]
fn a_worker_leaves_a_gpu_that_it_would_share() {
    let (mut it, id) = begun();
    offer(&mut it, "gpu2", Offer { max_jobs_per_gpu: Some(2), ..gpu(10.0) });
    let small = it.fleet.submit(of("bob", needs(1.0)));
    it.run(PART_AND_START);
    assert_eq!(
        (it.fleet.place(small), it.agents(id)),
        (Some("gpu2"), vec!["gpu0", "gpu1", "gpu3"])
    );
}

#[test]
fn an_urgent_job_takes_the_gpu_of_a_worker_and_preempts_no_training() {
    let mut it = Simulation::new(12_800, &[10.0; 3]);
    let training = it.fleet.submit(of("bob", urgent(6.0, -1)));
    it.fleet.settle();
    it.fleet.start(training);
    it.fleet.wait(Policy::RUN_MS_MIN);
    let id = it.fleet.submit(generation());
    it.run(40);
    let waiting = it.fleet.submit(of("eve", urgent(6.0, 5)));
    it.run(PART_AND_START);
    assert_eq!((it.fleet.place(waiting).is_some(), it.workers(id).len()), (true, 1));
    assert_eq!(it.fleet.job(training).lease().unwrap().preempted_by, None);
}

#[test]
fn an_urgent_job_that_preempts_a_worker_ends_no_second_one() {
    let mut it = Simulation::new(128_000, &[10.0; 3]);
    let id = it.fleet.submit(generation());
    it.run(20);
    it.fleet.wait(Policy::RUN_MS_MIN);
    it.run(1);
    let waiting = it.fleet.submit(of("eve", urgent(6.0, 5)));
    it.lead();
    let is_preempted = |id: &JobId| it.fleet.job(*id).lease().unwrap().preempted_by.is_some();
    it.fleet.release(it.workers(id).into_iter().find(is_preempted).unwrap());
    it.run(120);
    assert_eq!((it.fleet.place(waiting).is_some(), it.workers(id).len()), (true, 2));
    assert_eq!(attempts(&it, &[id]), 3);
}

#[test]
fn a_server_stays_if_the_waiting_job_gets_the_gpu_of_a_worker() {
    // With two GPUs, the generation has no worker to spare.
    for gpus in [2, 3] {
        let mut it = Simulation::new(12_800, &[10.0; 3][..gpus]);
        offer(&mut it, "gpu0", gpu(10.0));
        let target = it.fleet.target();
        let server = it.fleet.submit(it.fleet.new_server(&target).unwrap());
        it.fleet.settle();
        it.fleet.start(server);
        it.fleet.submit(generation());
        it.run(20);
        it.fleet.submit(of("bob", needs(6.0)));
        assert_eq!(it.fleet.ending(server, 10_000).is_some(), gpus == 2);
    }
}
