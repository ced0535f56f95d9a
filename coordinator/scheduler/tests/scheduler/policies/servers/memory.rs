//! Spare memory of a GPU, for servers and evaluations.

use fleetune_estimate::{ServerSizing, estimate_work};
use fleetune_shared::{DecodeLimits, Device, EvalSpec, Work};

use super::*;
use crate::scenario::{finished, model, offer};

impl Fleet {
    fn limits(&self, server: JobId) -> DecodeLimits {
        self.job(server).spec.server().unwrap().limits
    }

    fn reservation(&self, job: JobId) -> ByteSize {
        self.job(job).lease().unwrap().vram_bytes
    }
}

#[test]
fn a_server_alone_on_its_gpu_has_the_sizes_of_serve_within_its_reservation() {
    let mut fleet = Fleet::of_one(gpu(24.0));
    let target = fleet.target();
    let server = fleet.serve(&target);
    let (limits, mut sizing) = (fleet.limits(server), ServerSizing::default());
    sizing.adapter_bytes = ByteSize(2 * GIB);
    assert_eq!(limits, sizing.on_gpu(&model(), gpu(24.0).usable()));
    assert!(limits.sequences == 64 && limits.cache_tokens > 400_000, "{limits:?}");
    assert_eq!(fleet.reservation(server), sizing.need(&model(), &limits));
}

#[test]
fn a_servers_cache_leaves_room_for_the_owner() {
    let mut offer = gpu(24.0);
    offer.gpu.compute_capability = Some((8, 6));
    let total = offer.gpu.vram_bytes_total;
    let mut fleet = Fleet::of_one(offer);
    let target = fleet.target();
    let server = fleet.serve(&target);
    let sizing = ServerSizing { adapter_bytes: ByteSize(2 * GIB), ..ServerSizing::default() };
    assert_eq!(fleet.limits(server), sizing.on_gpu(&model(), ByteSize(total.0 - GIB)));
}

#[test]
fn a_server_takes_no_larger_gpu_for_its_cache() {
    let mut fleet = Fleet::of_one(gpu(48.0));
    let target = fleet.target();
    fleet.join_with("two", gpu(10.0), &[]);
    let server = fleet.serve(&target);
    assert_eq!(fleet.place(server), Some("two"));
    assert!(fleet.limits(server).cache_tokens > 64 * 1024);
}

#[test]
fn a_server_leaves_memory_on_a_shared_gpu_and_on_a_cpu() {
    let mut fleet = Fleet::of_one(Offer { max_jobs_per_gpu: Some(3), ..gpu(24.0) });
    let target = fleet.target();
    let server = fleet.serve(&target);
    assert_eq!(fleet.limits(server).cache_tokens, 64 * 1040);
    let cache =
        |fleet: &Fleet| fleet.new_server(&target).unwrap().server().unwrap().limits.cache_tokens;
    let job = fleet.submit(needs(15.0));
    assert_eq!(cache(&fleet), 8192, "a job waits");
    fleet.settle();
    assert_eq!(fleet.place(job), Some("one"));

    let mut fleet = Fleet::of_one(offer(64.0));
    assert_eq!(cache(&fleet), 8192);
    fleet.join_with("two", gpu(24.0), &[]);
    fleet.submit(needs(1.0));
    fleet.settle();
    assert_eq!(cache(&fleet), 8192, "only the CPU is free");
}

#[test]
fn a_waiting_server_grows_for_the_smallest_gpu_that_may_become_free() {
    let mut fleet = Fleet::of_one(gpu(24.0));
    let target = fleet.target();
    fleet.submit(needs(1.0));
    fleet.settle();
    let large = fleet.submit(fleet.new_server(&target).unwrap());
    assert_eq!(fleet.ending(large, 0), None);
    fleet.join_with("two", gpu(10.0), &[]);
    let job = fleet.submit(needs(1.0));
    fleet.settle();
    assert_eq!((fleet.place(job), fleet.ending(large, 0)), (Some("two"), Some(Ending::Oversized)));
    fleet.apply(Command::Cancel { job: large, now_ms: fleet.now_ms });
    let server = fleet.submit(fleet.new_server(&target).unwrap());
    assert_eq!(fleet.ending(server, 0), None);
    fleet.finish(job);
    fleet.settle();
    assert_eq!(fleet.place(server), Some("two"));
    assert!(fleet.limits(server).cache_tokens > 64 * 1024);
}

#[test]
fn an_evaluation_gets_spare_memory_and_its_peak_raises_no_estimate() {
    let mut fleet = Fleet::of_one(gpu(24.0));
    let work = Work::Eval(EvalSpec { max_new_tokens: 256, ..EvalSpec::default() });
    let spec = JobSpec { estimates: estimate_work(&work, &model()), work, ..needs(1.0) };
    let reserved = [(); 6].map(|()| {
        let job = fleet.submit(spec.clone());
        fleet.settle();
        let (reserved, mut report) = (fleet.reservation(job), finished());
        if let Report::Finished { summary, .. } = &mut report {
            summary.memory_bytes_peak = ByteSize(reserved.0 / 10 * 9);
        }
        fleet.report(job, 1, "one", report);
        reserved
    });
    assert!(reserved[0].0 > spec.estimates[&Device::Cuda].total().0 + 2 * GIB);
    assert_eq!(reserved, [reserved[0]; 6]);
}

#[test]
fn a_grown_server_gives_its_cache_up_for_a_later_job() {
    let offer = Offer { max_jobs_per_gpu: Some(2), ..gpu(24.0) };
    let mut fleet = Fleet::of_one(offer.clone());
    let target = fleet.target();
    let grown = fleet.serve(&target);
    let spare = offer.usable().0 - fleet.reservation(grown).0;
    let job = fleet.submit(needs(spare as f64 / GIB as f64 + 0.25));
    fleet.settle();
    assert_eq!((fleet.place(job), fleet.ending(grown, 0)), (None, None));
    fleet.wait(Policy::RUN_MS_MIN);
    assert_eq!(fleet.ending(grown, 0), Some(Ending::Yield(job)));
    fleet.apply(Command::Cancel { job: grown, now_ms: fleet.now_ms });
    let next = fleet.serve(&target);
    assert_eq!([job, next].map(|it| fleet.place(it)), [Some("one"); 2]);
}

#[test]
fn a_server_stays_while_the_waiting_job_lacks_host_memory() {
    // The machine has memory for one job with a paged optimizer.
    let (host_id, host_memory_bytes) = (Some(1), Some(ByteSize(4 * GIB)));
    let offer = Offer { host_id, host_memory_bytes, ..gpu(24.0) };
    let mut fleet = Fleet::of_one(offer.clone());
    let target = fleet.target();
    let server = fleet.serve(&target);
    fleet.join_with("two", offer, &[]);
    let jobs = [(); 2].map(|()| fleet.submit(asks(1.0, "optim: paged_adamw_8bit")));
    fleet.settle();
    assert_eq!(jobs.map(|job| fleet.place(job)), [Some("two"), None]);
    fleet.start(jobs[0]);
    fleet.wait(Policy::RUN_MS_MIN);
    assert_eq!(fleet.ending(server, 0), None);
    let plain = fleet.submit(needs(1.0));
    assert_eq!(fleet.ending(server, 10_000), Some(Ending::Yield(plain)));
}
