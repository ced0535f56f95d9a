//! Generation with `use_idle_gpus`.

mod other_work;
pub(crate) mod simulation;
pub(crate) mod training;

use fleetune_scheduler::placement::bookings::plan_bookings;
use fleetune_scheduler::state::bookings::booking::BookingChange;
use fleetune_scheduler::state::{Command, Phase, Report};
use fleetune_scheduler::{list, view};
use fleetune_shared::generation::FinishedParts;
use fleetune_shared::view::{JobFilter, JobPhase};
use fleetune_shared::{
    AttemptEnd, ByteSize, FailureKind, FileName, JobId, JobSpec, Limits, Offer, RequestId,
    TrainSummary, Work,
};

use self::simulation::{Simulation, generation};
use crate::host_memory;
use crate::policies::bookings::{book, bookable, hours};
use crate::scenario::{GIB, gpu, needs, of, recipe};

/// Prompts in a second of two RTX 4090, two RTX 4000 Ada and four RTX 3080, for answers of 300 tokens
/// from 8B. One RTX 4090 takes 99 minutes for 100,000, and all together 21.
const MIXED: [f64; 8] = [16.8, 7.4, 7.7, 7.7, 16.8, 7.4, 7.7, 7.7];

/// Returns a job of 12,800 prompts that has run for a minute on four equal GPUs.
fn begun() -> (Simulation, JobId) {
    let mut it = Simulation::new(12_800, &[10.0; 4]);
    let id = it.fleet.submit(generation());
    it.run(60);
    assert_eq!(it.workers(id).len(), 4);
    (it, id)
}

fn resume(it: &mut Simulation, id: JobId) -> JobId {
    let checkpoint = it.fleet.job(id).resumable_checkpoint().unwrap().clone();
    let (request, spec, now_ms) =
        (RequestId("again".into()), Box::new(generation()), it.fleet.now_ms);
    it.fleet.apply(Command::Resume { request, spec, checkpoint, from: Some(id), now_ms });
    it.fleet.state.last_job()
}

fn assert_has_rows(it: &Simulation, id: JobId, parts: u64) {
    let Phase::Succeeded { artifact, .. } = &it.fleet.job(id).phase else {
        panic!("{:?}", it.fleet.job(id).failure)
    };
    let names = Vec::from_iter(artifact.files.iter().map(|file| file.name.clone()));
    assert_eq!(names, Vec::from_iter((0..parts).map(FileName::of_rows)));
}

/// Returns the share of the summed speeds that a job of 100,000 prompts reaches.
fn efficiency(speeds: &[f64]) -> f64 {
    let mut it = Simulation::new(100_000, speeds);
    let id = it.fleet.submit(generation());
    let seconds = it.run_to_end(id);
    assert_has_rows(&it, id, 125);
    let share = 100_000.0 / speeds.iter().sum::<f64>() / seconds;
    eprintln!("{speeds:?}: {seconds} s, {} attempts, {share:.3}", it.fleet.job(id).attempt);
    share
}

#[test]
#[ignore = "slow"]
fn mixed_cards_reach_85_percent_of_their_summed_speeds_in_any_order() {
    for first in 0..4 {
        let mut speeds = MIXED;
        speeds.rotate_left(first);
        assert!(efficiency(&speeds) >= 0.85);
    }
}

#[test]
#[ignore = "slow"]
fn a_card_that_is_a_hundred_times_as_slow_does_not_delay_the_end() {
    for speeds in [[0.17, 16.8, 16.8], [16.8, 16.8, 0.17]] {
        assert!(efficiency(&speeds) >= 0.85);
    }
}

#[test]
#[ignore = "slow"]
fn nearly_equal_cards_repeat_no_part_at_the_end() {
    // A start is short beside a part, as on a CPU.
    for second in [0.094, 0.097, 0.1, 0.103, 0.11] {
        let mut it = Simulation::new(1_024, &[0.1, second]);
        let id = it.fleet.submit(generation());
        let share = 1_024.0 / (0.1 + second) / it.run_to_end(id);
        let attempts = &it.fleet.job(id).attempts;
        assert!(attempts.iter().all(|it| it.end == AttemptEnd::Finished), "{second}: {attempts:?}");
        assert!(share >= 0.85, "{second}: {share}");
    }
}

#[test]
#[ignore = "slow"]
fn users_see_one_running_job_on_all_its_gpus() {
    let (mut it, id) = begun();
    it.elect();
    let (state, liveness) = (&it.fleet.state, &it.fleet.liveness);
    for user in [None, Some("ann".to_owned())] {
        let page =
            list::page(state, liveness, &JobFilter { user, ..JobFilter::default() }, &|_| true);
        let jobs = Vec::from_iter(page.jobs.iter().map(|it| (it.id, it.phase, it.waiting.clone())));
        assert_eq!((jobs, page.total), (vec![(id, JobPhase::Running, None)], 1));
    }
    assert!(view::agents(state, liveness).iter().all(|agent| agent.jobs == [id]));
    assert_eq!(view::job(state, liveness, it.fleet.job(id)).gpu_ms, 60_000 + 3 * 45_000);
    assert!(it.fleet.explain(id).summary.contains("`gpu2`"), "{:?}", it.fleet.explain(id));
    assert_eq!(it.prompts_done(id), 416 + 3 * 256);
    it.run_to_end(id);
    assert_has_rows(&it, id, 100);
    assert_eq!(it.fleet.state.jobs().count(), 1);
}

#[test]
#[ignore = "slow"]
fn a_lost_agent_costs_only_its_present_part() {
    let (mut it, id) = begun();
    let before = it.prompts_done(id);
    it.lose("gpu0");
    assert!(before - it.prompts_done(id) < 128);
    assert_eq!(it.workers(id).len(), 3);
    it.run_to_end(id);
    assert_has_rows(&it, id, 100);
}

#[test]
fn each_waiting_job_gets_a_gpu_after_one_part_but_never_the_last() {
    let (mut it, id) = begun();
    let first = it.fleet.submit(of("bob", needs(6.0)));
    it.run(20);
    assert_eq!((it.fleet.place(first).is_some(), it.workers(id).len()), (true, 3));
    let others = [(); 3].map(|()| it.fleet.submit(of("bob", needs(6.0))));
    it.run(20);
    assert_eq!(others.map(|job| it.fleet.place(job).is_some()), [true, true, false]);
    assert_eq!(it.workers(id).len(), 1);
    for job in [first].into_iter().chain(others) {
        it.fleet.apply(Command::Cancel { job, now_ms: it.fleet.now_ms }).reply.unwrap();
    }
    it.run(1);
    assert_eq!(it.workers(id).len(), 4);
}

#[test]
fn a_job_that_waits_for_host_memory_ends_no_worker() {
    let mut it = Simulation::new(12_800, &[10.0; 4]);
    let offer = Offer { host_id: Some(1), host_memory_bytes: Some(ByteSize(8 * GIB)), ..gpu(10.0) };
    for agent in Vec::from_iter(it.fleet.state.agents().map(|it| it.name.clone())) {
        it.fleet.apply(Command::Offer { agent, offer: offer.clone() }).reply.unwrap();
    }
    host_memory::submit(&mut it.fleet, host_memory::OFFLOADS);
    let id = it.fleet.submit(generation());
    it.run(60);
    let (workers, waiting) =
        (it.workers(id), host_memory::submit(&mut it.fleet, host_memory::OFFLOADS));
    it.run(40);
    assert_eq!((workers.len(), it.fleet.place(waiting)), (3, None));
    assert_eq!(it.workers(id), workers);
}

#[test]
fn a_waiting_booking_gets_a_gpu_after_one_part() {
    let (mut it, id) = begun();
    let agent = it.fleet.job(it.workers(id)[2]).agent().unwrap().clone();
    it.fleet.apply(Command::Offer { agent, offer: bookable(gpu(10.0)) }).reply.unwrap();
    book(&mut it.fleet, hours("bob", 1));
    it.run(20);
    assert_eq!(it.workers(id).len(), 3);
    let starts = plan_bookings(&it.fleet.state, &it.fleet.liveness, it.fleet.now_ms, |_| None);
    assert!(matches!(starts[..], [BookingChange::Start { .. }]), "{starts:?}");
}

#[test]
#[ignore = "slow"]
fn limits_count_all_workers_and_a_resumed_job_keeps_all_parts() {
    let mut it = Simulation::new(12_800, &[10.0; 4]);
    let limits = Limits { gpus_max: Some(2), job_ms_max: Some(200_000), ..Limits::default() };
    it.fleet.limit(None, limits);
    let id = it.fleet.submit(generation());
    it.run(100);
    assert_eq!(it.workers(id).len(), 2);
    it.run(10);
    assert_eq!((it.workers(id).len(), it.fleet.job(id).gpu_ms(0) / 10_000), (0, 20));
    it.fleet.end_stops(&TrainSummary::default());
    assert_has_rows(&it, id, 7);

    it.fleet.limit(None, Limits::default());
    assert!(FinishedParts::of(it.fleet.job(id).resumable_checkpoint()).has(51));
    let resumed = resume(&mut it, id);
    it.run(15);
    assert_eq!(it.prompts_done(resumed), (7 + 5) * 128);
    it.run_to_end(resumed);
    assert_has_rows(&it, resumed, 100);
}

#[test]
fn a_cancellation_or_a_mistake_in_one_part_frees_all_gpus() {
    for is_cancelled in [true, false] {
        let (mut it, id) = begun();
        it.fleet.apply(Command::SetPriority { job: id, priority: -3 }).reply.unwrap();
        let worker = it.fleet.job(it.workers(id)[2]).clone();
        assert_eq!(worker.priority(), -3);
        let (kind, message) = (FailureKind::Input, "row 7 is bad".to_owned());
        let failed = Report::Failed { kind, message, vram_bytes_peak: None };
        let applied = match is_cancelled {
            true => it.fleet.apply(Command::Cancel { job: id, now_ms: it.fleet.now_ms }),
            false => it.fleet.report(
                worker.id,
                worker.attempt.0,
                worker.agent().unwrap().as_str(),
                failed,
            ),
        };
        applied.reply.unwrap();
        let job = it.fleet.job(id);
        assert_eq!(job.phase, if is_cancelled { Phase::Cancelled } else { Phase::Failed });
        assert_eq!(
            job.failure.as_ref().map(|it| it.message.as_str()),
            (!is_cancelled).then_some("row 7 is bad")
        );
        assert_eq!((job.attempts.len(), job.resumable_checkpoint().is_some()), (4, true));
        assert!(it.fleet.state.agents().all(|agent| agent.allocations.jobs() == 0));
    }
}

#[test]
fn a_job_that_fails_on_every_machine_fails() {
    for gpus in [1, 3] {
        let mut it = Simulation::new(12_800, &vec![10.0; gpus]);
        let id = it.fleet.submit(generation());
        for _ in 0..40 {
            it.lead();
            it.workers(id).into_iter().for_each(|worker| it.fleet.fault(worker, "no driver"));
            it.fleet.wait(600_000);
        }
        assert_eq!(it.fleet.job(id).phase, Phase::Failed, "{gpus} GPUs");
    }
}

#[test]
#[ignore = "slow"]
fn a_job_that_resumes_with_all_128_parts_ends_after_one_start() {
    let mut it = Simulation::new(8_192, &[4_000.0]);
    let id = it.fleet.submit(generation());
    while it.prompts_done(id) < 8_192 {
        it.run(1);
    }
    it.fleet.apply(Command::Cancel { job: id, now_ms: it.fleet.now_ms }).reply.unwrap();
    let resumed = resume(&mut it, id);
    it.run_to_end(resumed);
    assert_has_rows(&it, resumed, 128);
}

#[test]
fn an_agent_that_counts_other_prompts_fails_the_job() {
    let mut it = Simulation::new(12_800, &[10.0; 2]);
    let id = it.fleet.submit(generation());
    it.run(16);
    it.fleet.start(it.workers(id)[1]);
    let message = &it.fleet.job(id).failure.as_ref().unwrap().message;
    assert!(message.contains("reads 10 prompts, and an earlier one 12800"), "{message}");
}

#[test]
fn a_job_with_a_judge_says_that_further_gpus_wait_for_it() {
    let keys =
        "task: generate\nuse_idle_gpus: true\nrewards: [{judge: {model: 'job:1', rubric: Good}}]";
    let work = Work::Train { recipe: Box::new(recipe(keys)) };
    let mut it = Simulation::new(12_800, &[1.0; 2]);
    let id = it.fleet.submit(JobSpec { work, ..generation() });
    it.run(20);
    assert_eq!(it.workers(id).len(), 1);
    let summary = it.fleet.explain(id).summary;
    assert!(summary.contains("only after its first grade"), "{summary}");
    it.run(70);
    assert_eq!(it.workers(id).len(), 2);
}
