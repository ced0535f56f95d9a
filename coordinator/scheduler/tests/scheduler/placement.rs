//! Placement of jobs on GPUs.

use crate::scenario::{Fleet, GIB, model, name, needs, recipe, urgent};
use fleetune_estimate::{Fit, Sizer, changed};
use fleetune_scheduler::state::{Command, Effect, Submitted};
use fleetune_scheduler::{explain, list};
use fleetune_shared::view::Verdict;
use fleetune_shared::{ByteSize, Device, JobSpec, Work};

#[test]
fn placement_is_best_fit() {
    let mut fleet = Fleet::with(&[("large", 20.0), ("small", 10.0)]);
    let first = fleet.submit(needs(6.0));
    let second = fleet.submit(needs(6.0));
    fleet.settle();
    assert_eq!(fleet.place(first), Some("small"));
    assert_eq!(fleet.place(second), Some("large"));
}

#[test]
fn several_jobs_share_a_gpu_by_reservation_not_by_use() {
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    let jobs: Vec<_> = (0..4).map(|_| fleet.submit(needs(3.0))).collect();
    let starts = fleet.settle().into_iter().filter(|e| matches!(e, Effect::Start { .. })).count();
    // 10 GiB minus 4 % is 9.6 GiB. Three jobs fit, although none of them has allocated memory yet.
    assert_eq!(starts, 3);
    assert_eq!(fleet.place(jobs[3]), None);
    fleet.finish(jobs[0]);
    fleet.settle();
    assert_eq!(fleet.place(jobs[3]), Some("one"));
}

#[test]
fn foreign_use_is_respected_and_given_back() {
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    let mut offer = crate::scenario::offer(10.0);
    offer.vram_bytes_foreign = ByteSize(5 * GIB);
    fleet.apply(Command::Offer { agent: name("one"), offer: offer.clone() });
    let job = fleet.submit(needs(6.0));
    fleet.settle();
    assert_eq!(fleet.place(job), None);
    assert!(fleet.explain(job).summary.contains("5.00 GiB used by others"));
    offer.vram_bytes_foreign = ByteSize(0);
    fleet.apply(Command::Offer { agent: name("one"), offer });
    fleet.settle();
    assert_eq!(fleet.place(job), Some("one"));
}

#[test]
fn urgent_first_then_oldest_first() {
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    let running = fleet.submit(needs(9.0));
    fleet.settle();
    let late = fleet.submit(needs(9.0));
    let later = fleet.submit(needs(9.0));
    let pressing = fleet.submit(urgent(9.0, 1));
    for expected in [running, pressing, late, later] {
        fleet.settle();
        assert_eq!(fleet.place(expected), Some("one"));
        fleet.finish(expected);
    }
}

#[test]
fn a_waiting_job_is_never_overtaken_on_the_gpu_it_needs() {
    let mut fleet = Fleet::with(&[("one", 20.0)]);
    let running = fleet.submit(needs(10.0));
    fleet.settle();
    let wide = fleet.submit(needs(15.0));
    let slim = fleet.submit(needs(5.0));
    let slimmer = fleet.submit(needs(4.0));
    fleet.settle();
    // 5 GiB are available now, but not in addition to the 15 GiB of the earlier job. 4 GiB fit in
    // addition to both.
    assert_eq!(
        (fleet.place(wide), fleet.place(slim), fleet.place(slimmer)),
        (None, None, Some("one"))
    );
    assert!(fleet.explain(slim).summary.contains(&format!("reserved for job {wide}")));
    fleet.finish(running);
    fleet.settle();
    assert_eq!(fleet.place(wide), Some("one"));
}

#[test]
fn gpus_a_waiting_job_cannot_use_stay_busy() {
    let mut fleet = Fleet::with(&[("large", 20.0), ("small", 10.0)]);
    let running = fleet.submit(needs(18.0));
    fleet.settle();
    let wide = fleet.submit(needs(15.0));
    let slim = fleet.submit(needs(5.0));
    fleet.settle();
    assert_eq!(fleet.place(running), Some("large"));
    assert_eq!((fleet.place(wide), fleet.place(slim)), (None, Some("small")));
}

#[test]
fn a_job_too_big_for_every_gpu_is_refused_with_numbers_and_a_way_out() {
    let mut fleet = Fleet::with(&[("bench-1", 6.0), ("bench-2", 10.0)]);
    let asked =
        recipe("per_device_train_batch_size: 2\nmax_length: 8192\ngradient_checkpointing: none");
    let work = Work::Train { recipe: Box::new(asked.clone()) };
    let estimates = fleetune_estimate::estimate_work(&work, &model());
    let spec = JobSpec { work, estimates, ..needs(0.0) };
    let Submitted::Refused(why) = fleet.try_submit(spec) else { panic!("accepted") };
    assert!(why.summary.contains("`bench-2`"), "{}", why.summary);
    assert!(why.summary.contains("9.60 GiB"), "{}", why.summary);
    assert!(why.summary.contains("too little"), "{}", why.summary);
    let hint = why.hint.expect("a change that would make it fit");
    // The hint is the same as in `fleetune estimate` for this GPU.
    let sizer = Sizer::Fleetune { model: Box::new(model()), device: Device::Cpu };
    let (need, near) = (sizer.size(&asked), crate::scenario::offer(10.0).gpu);
    let changes = Fit::of(&sizer, &asked, &need, near).changes.unwrap();
    let keys: Vec<_> = changes.iter().map(|change| change.keys()).collect();
    assert!(hint.starts_with(&format!("set {}: it would need ", keys.join(", "))), "{hint}");
    assert_eq!(fleet.state.jobs().count(), 0, "a refused job does not exist");

    // The job fits with this change.
    let work = Work::Train { recipe: Box::new(changed(&sizer, &asked, &changes).unwrap()) };
    let estimates = fleetune_estimate::estimate_work(&work, &model());
    assert!(estimates[&Device::Cpu].total() <= crate::scenario::offer(10.0).gpu.usable());
    fleet.submit(JobSpec { work, estimates, ..needs(0.0) });
}

/// Returns a job that uses more memory if it is available, with its minimum and maximum in GiB.
fn adaptable() -> (JobSpec, f64, f64) {
    let work = Work::Train { recipe: Box::new(recipe("max_length: 2048")) };
    let estimates = fleetune_estimate::estimate_work(&work, &model());
    let spec = JobSpec { work, estimates, ..needs(0.0) };
    let gib = |bytes: Option<ByteSize>| bytes.unwrap().0 as f64 / GIB as f64;
    let needed = gib(spec.vram_bytes_needed(Device::Cpu));
    let useful = gib(fleetune_estimate::useful_bytes(&spec, Device::Cpu));
    assert!(useful > needed + 2.0, "{needed} {useful}");
    (spec, needed, useful)
}

#[test]
fn an_adaptive_job_reserves_memory_that_no_other_job_needs() {
    let (spec, needed, useful) = adaptable();
    let reserved = |fleet: &Fleet, job| {
        fleet.job(job).lease().map_or(0.0, |lease| lease.vram_bytes.0 as f64 / GIB as f64)
    };
    let close = |a: f64, b: f64| assert!((a - b).abs() < 1e-6, "{a} {b}");

    // A single job is placed on the GPU with enough memory for its maximum, and gets all of it.
    let mut fleet = Fleet::with(&[("roomy", 40.0), ("tight", needed + 1.0)]);
    let alone = fleet.submit(spec.clone());
    fleet.settle();
    assert_eq!(fleet.place(alone), Some("roomy"));
    close(reserved(&fleet, alone), useful);

    // With two such jobs, both get their minimum. The first one also gets the remaining memory.
    let usable = crate::scenario::offer(2.0 * needed + 1.5).gpu.usable().0 as f64 / GIB as f64;
    let mut fleet = Fleet::with(&[("one", 2.0 * needed + 1.5)]);
    let (first, second) = (fleet.submit(spec.clone()), fleet.submit(spec.clone()));
    fleet.settle();
    close(reserved(&fleet, second), needed);
    close(reserved(&fleet, first), usable - needed);

    // Memory with a backfill reservation is not used for the maximum.
    let mut fleet = Fleet::with(&[("one", 40.0)]);
    let running = fleet.submit(needs(25.0));
    fleet.settle();
    let usable = crate::scenario::offer(40.0).gpu.usable().0 as f64 / GIB as f64;
    let wide = fleet.submit(needs(usable - needed));
    let slim = fleet.submit(spec);
    fleet.settle();
    assert_eq!(fleet.place(wide), None);
    close(reserved(&fleet, slim), needed);
    fleet.finish(running);
    fleet.settle();
    assert_eq!(fleet.place(wide), Some("one"));
}

#[test]
fn with_no_agent_yet_a_job_waits() {
    let mut fleet = Fleet::new();
    let job = fleet.submit(needs(500.0));
    assert_eq!(fleet.explain(job).summary, "no agent has joined yet");
}

#[test]
fn a_draining_agent_gets_nothing_new() {
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    fleet.apply(Command::Drain { agent: name("one"), draining: true });
    let job = fleet.submit(needs(1.0));
    fleet.settle();
    assert_eq!(fleet.place(job), None);
    assert!(fleet.explain(job).summary.contains("takes no new jobs"));
    fleet.apply(Command::Drain { agent: name("one"), draining: false });
    fleet.settle();
    assert_eq!(fleet.place(job), Some("one"));
}

#[test]
fn own_reservation_counts_as_available() {
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    let job = fleet.submit(needs(6.0));
    fleet.settle();
    let gpu = fleet.explain(job).gpus.remove(0);
    assert_eq!((gpu.verdict, gpu.vram_bytes_reserved), (Verdict::Fits, ByteSize(0)));
}

#[test]
fn dry_run_predicts_a_submission_and_changes_nothing() {
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    let running = fleet.submit(needs(9.0));
    fleet.settle();
    let waiting = fleet.submit(urgent(9.0, 1));
    fleet.settle();
    let before = fleet.state.clone();
    let plan = |spec| explain::plan(&fleet.state, &fleet.liveness, spec, fleet.now_ms);

    let spec = needs(8.0);
    let [planned, refused] = [plan(spec.clone()), plan(needs(11.0))];
    assert!(refused.summary.contains("fits no GPU of the fleet"), "{}", refused.summary);
    // A second plan has the same result, because the first one changed nothing.
    assert_eq!(plan(spec.clone()), planned);
    assert_eq!(fleet.state, before);
    assert_eq!(planned.ahead, [waiting]);
    assert!(planned.summary.contains("`one` has"), "{}", planned.summary);

    let job = fleet.submit(spec);
    assert_eq!(fleet.explain(job), planned);
    assert_eq!(fleet.place(running), Some("one"));
}

#[test]
fn distant_jobs_are_listed_with_their_rank() {
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    let jobs: Vec<_> = (0..300).map(|_| fleet.submit(needs(9.0))).collect();
    let queue = list::queue(&fleet.state, &fleet.liveness, 300);
    let waiting = |i: usize| queue.jobs[i].waiting.clone().unwrap();
    assert_eq!(waiting(0), "about to be placed");
    assert!(waiting(255).contains(&format!("reserved for job {}", jobs[0])), "{}", waiting(255));
    assert_eq!(waiting(256), "256 jobs go first");
    assert_eq!(waiting(299), "299 jobs go first");
    // The explanation of a single job lists all jobs ahead of it.
    assert_eq!(fleet.explain(jobs[299]).ahead, jobs[..299]);
}

#[test]
fn jobs_spread_over_declared_gpus() {
    for is_one_plan in [true, false] {
        let mut fleet = Fleet::with(&[("a", 10.0), ("b", 20.0), ("c", 24.0)]);
        for _ in 0..9 {
            fleet.submit(needs(1.0));
            if !is_one_plan {
                fleet.settle();
            }
        }
        fleet.settle();
        assert_eq!(["a", "b", "c"].map(|it| fleet.state.jobs_on(&name(it)).count()), [3; 3]);
    }
}

#[test]
fn optional_growth_leaves_1_gib_of_a_real_gpu_to_its_owner() {
    let (spec, ..) = adaptable();
    let needed = spec.vram_bytes_needed(Device::Cuda).unwrap().0;
    for (spare_mib, grown_mib) in [(1280_u64, 256_u64), (768, 0)] {
        let mut offer = crate::scenario::gpu(0.0);
        offer.gpu.vram_bytes_total = ByteSize(needed + (spare_mib << 20));
        offer.gpu.compute_capability = Some((8, 6));
        let mut fleet = Fleet::new();
        fleet.join_with("one", offer, &[]);
        let job = fleet.submit(spec.clone());
        fleet.settle();
        assert_eq!(fleet.job(job).lease().unwrap().vram_bytes.0, needed + (grown_mib << 20));
    }
}
