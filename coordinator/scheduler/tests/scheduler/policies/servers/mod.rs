//! Servers: names, sizes, sharing and ends.

mod judges;
mod memory;

use fleetune_scheduler::list;
use fleetune_scheduler::placement::Policy;
use fleetune_scheduler::serving::ending::{ServerEnding, server_ending};
use fleetune_scheduler::serving::model::ServedModel;
use fleetune_scheduler::serving::{
    self, Ending, NameError, Reader, ServerUse, Target, is_adapter_served_by,
};
use fleetune_scheduler::state::{Command, Job, Report, State};
use fleetune_shared::view::JobFilter;
use fleetune_shared::{
    Artifact, ArtifactFile, ArtifactKind, BlobHash, ByteSize, Input, InputRole, JobId, JobSpec,
    Limits, Offer, Peak, PeakSource, ServeSpec,
};

use super::bookings::{book, bookable, hours};
use crate::scenario::{Fleet, GIB, asks, checkpoint_with, gpu, name, needs, of, urgent};

const IDLE_MS: u64 = 3_600_000;

struct User(&'static str);

impl Reader for User {
    fn name(&self) -> Option<&str> {
        Some(self.0)
    }

    fn may_read(&self, job: &Job) -> bool {
        job.spec.user == self.0
    }
}

fn file(blob: u8, bytes: u64) -> ArtifactFile {
    let name = "weights".to_owned().try_into().unwrap();
    ArtifactFile { name, blob: BlobHash([blob; 32]), bytes: ByteSize(bytes) }
}

fn adapter(blob: u8, bytes: u64) -> Artifact {
    Artifact { kind: ArtifactKind::Adapter, step: 1, files: vec![file(blob, bytes)] }
}

impl Fleet {
    fn of_one(offer: Offer) -> Self {
        let mut fleet = Self::new();
        fleet.join_with("one", offer, &[]);
        fleet
    }

    /// Trains on the base with the blob 1, and returns the name of the result.
    fn train(&mut self, user: &str, keys: &str, artifact: Artifact) -> String {
        let inputs = vec![Input { role: InputRole::Model, file: file(1, GIB) }];
        let id = self.submit(JobSpec { inputs, ..of(user, asks(0.1, keys)) });
        self.settle();
        let agent = self.place(id).unwrap().to_owned();
        self.report(id, 1, &agent, Report::Finished { artifact, summary: Box::default() });
        format!("job:{id}")
    }

    pub(crate) fn target(&mut self) -> Target {
        let name = self.train("ann", "", adapter(2, 1 << 20));
        serving::resolve(&self.state, &User("ann"), &name).unwrap()
    }

    pub(crate) fn new_server(&self, target: &Target) -> Result<JobSpec, String> {
        let model = ServedModel::of_job(&self.state, target.clone());
        model.new_server(&self.state, &self.liveness, self.now_ms)
    }

    fn serve(&mut self, target: &Target) -> JobId {
        let id = self.submit(self.new_server(target).unwrap());
        self.settle();
        self.start(id);
        id
    }

    pub(crate) fn ending(&self, id: JobId, idle_ms: u64) -> Option<Ending> {
        let used = ServerUse { idle_ms, idle_ms_max: IDLE_MS };
        serving::ending(&self.state, &self.liveness, self.job(id), used, self.now_ms)
    }
}

#[test]
fn the_results_of_others_are_as_unknown_as_those_that_do_not_exist() {
    let mut fleet = Fleet::of_one(gpu(24.0));
    fleet.train("ann", "", adapter(2, 1));
    fleet.train("bob", "", adapter(3, 1));
    let job_of = |fleet: &Fleet, name| Ok(serving::resolve(&fleet.state, &User("ann"), name)?.job);
    for name in ["job:1", "job:last", "base:1"] {
        assert_eq!(job_of(&fleet, name), Ok(JobId(1)), "{name}");
    }
    for name in ["job:2", "base:2", "job:3", "sweep:s", "job:+1", "job:", "1", "", "job:1:1"] {
        assert_eq!(job_of(&fleet, name), Err(NameError::Unknown), "{name}");
    }
    // Both jobs have this name, and the newer one is another user's.
    let named = format!("job:{}", fleet.job(JobId(2)).spec.name);
    assert_eq!(serving::resolve(&fleet.state, &User("ann"), &named).unwrap().job, JobId(1));
    let listed: Vec<_> = serving::names(&fleet.state, &User("ann")).map(|it| it.0).collect();
    assert_eq!(listed, ["job:1"]);
    fleet.submit(of("ann", needs(1.0)));
    assert!(matches!(job_of(&fleet, "job:last"), Err(NameError::NoResult(JobId(3), _))));
    fleet.apply(Command::RemoveFiles { jobs: [JobId(1)].into(), now_ms: fleet.now_ms });
    assert!(matches!(job_of(&fleet, "base:1"), Err(NameError::NoResult(JobId(1), _))));
}

#[test]
fn adapters_share_a_server_if_their_base_is_stored_alike_and_they_fit() {
    let mut fleet = Fleet::of_one(gpu(24.0));
    let whole = Artifact { kind: ArtifactKind::Model, ..adapter(5, GIB) };
    let others = [
        (fleet.train("bob", "r: 64", adapter(3, 1 << 26)), true),
        ("base:1".into(), true),
        (fleet.train("bob", "load_in_4bit: true", adapter(4, 1)), false),
        (fleet.train("bob", "use_peft: false", whole), false),
        (fleet.train("bob", "", adapter(6, 2 * GIB)), false),
    ];
    let target = fleet.target();
    let server = fleet.serve(&target);
    for (name, shares) in others {
        let target = serving::resolve(&fleet.state, &User("bob"), &name).unwrap();
        let found =
            ServedModel::of_job(&fleet.state, target).server(&fleet.state).map(|job| job.id);
        assert_eq!(found, shares.then_some(server), "{name}");
    }
    let may_fetch = |blob| is_adapter_served_by(&fleet.state, &name("one"), BlobHash([blob; 32]));
    assert_eq!([2, 3, 4, 5].map(may_fetch), [true, true, false, false]);
}

#[test]
fn a_name_follows_the_checkpoint_of_a_job_and_outlives_its_cancellation() {
    let mut fleet = Fleet::of_one(gpu(24.0));
    let target = fleet.target();
    let job = fleet.submit(fleet.job(target.job).spec.to_spec());
    fleet.settle();
    let step = |fleet: &Fleet, choice| {
        let target = serving::resolve(&fleet.state, &User("ann"), &format!("job:{job}{choice}"));
        target.ok().map(|target| target.adapter.unwrap().step)
    };
    let steps = |fleet: &Fleet| ["", "@latest", "@best", "@first"].map(|it| step(fleet, it));
    let artifact = checkpoint_with(2, "adapter_config.json report.json");
    fleet.report(job, 1, "one", Report::Checkpoint { artifact });
    assert_eq!(steps(&fleet), [Some(2), Some(2), None, None]);
    let artifact = checkpoint_with(4, "adapter_config.json best-3.w report.json state.json w");
    fleet.report(job, 1, "one", Report::Checkpoint { artifact });
    fleet.apply(Command::Cancel { job, now_ms: fleet.now_ms });
    assert_eq!(steps(&fleet), [Some(4), Some(4), Some(3), None]);
    fleet.serve(&target);
    let may_fetch = |blob| is_adapter_served_by(&fleet.state, &name("one"), BlobHash([blob; 32]));
    assert_eq!([101, 103, 104].map(may_fetch), [true, false, true]);
}

#[test]
#[ignore = "slow"]
fn a_server_shrinks_before_it_is_refused() {
    let sizes = |gib| {
        let mut fleet = Fleet::of_one(gpu(gib));
        let target = fleet.target();
        fleet.new_server(&target).map(|spec| *spec.server().unwrap())
    };
    let all: Vec<ServeSpec> =
        (0..200).map_while(|it| sizes(8.0 - 0.03 * f64::from(it)).ok()).collect();
    let (largest, smallest) = (all[0], all[all.len() - 1]);
    assert_eq!((largest.limits.context_tokens, largest.adapter_bytes.0), (8192, 2 * GIB));
    assert!(smallest.limits.context_tokens <= 512 && smallest.adapter_bytes.0 >= 2 << 20);
    assert!(all.is_sorted_by(|a, b| a.limits.cache_tokens >= b.limits.cache_tokens));
    assert!(sizes(2.0).unwrap_err().contains("fits no GPU of the fleet: it needs"));
}

#[test]
fn a_server_leaves_when_it_is_idle_and_sooner_for_a_waiting_job() {
    let mut fleet = Fleet::of_one(gpu(24.0));
    let target = fleet.target();
    let server = fleet.serve(&target);
    assert_eq!(fleet.ending(server, IDLE_MS), None, "it has only just loaded");
    fleet.wait(IDLE_MS);
    assert_eq!(fleet.ending(server, IDLE_MS - 1), None);
    assert_eq!(fleet.ending(server, IDLE_MS), Some(Ending::Idle(IDLE_MS)));

    let unhurried = fleet.submit(urgent(1.0, -1));
    fleet.wait(Policy::RUN_MS_MIN);
    assert_eq!(fleet.ending(server, 9_000), None);
    assert_eq!(fleet.ending(server, 10_000), Some(Ending::Yield(unhurried)));
    let waiting = fleet.submit(needs(1.0));
    fleet.wait(Policy::RUN_MS_MIN - 1);
    assert_eq!(fleet.ending(server, 0), None);
    fleet.wait(1);
    assert_eq!(fleet.ending(server, 0), Some(Ending::Yield(waiting)));
    fleet.apply(Command::Drain { agent: name("one"), draining: true });
    assert_eq!(fleet.ending(server, 0), Some(Ending::Drained));
}

#[test]
fn a_server_leaves_for_a_booking_as_for_a_job_if_that_frees_the_gpu() {
    let offer = Offer { max_jobs_per_gpu: Some(2), ..gpu(48.0) };
    let mut fleet = Fleet::of_one(bookable(offer));
    let target = fleet.target();
    let beside = fleet.submit(needs(1.0));
    let server = fleet.serve(&target);
    let ending = |fleet: &Fleet, idle_ms| {
        let used = ServerUse { idle_ms, idle_ms_max: IDLE_MS };
        server_ending(&fleet.state, &fleet.liveness, fleet.job(server), used, fleet.now_ms)
    };
    let yields = Some(ServerEnding::Booking(book(&mut fleet, hours("bob", 1))));
    fleet.wait(Policy::RUN_MS_MIN - 1);
    assert_eq!(ending(&fleet, 10_000), None, "a job keeps the GPU anyway");
    fleet.finish(beside);
    assert_eq!((ending(&fleet, 0), ending(&fleet, 10_000)), (None, yields));
    fleet.wait(1);
    assert_eq!(ending(&fleet, 0), yields);
}

#[test]
fn a_server_has_no_limits_and_stays_for_a_job_beyond_its_users() {
    let mut fleet = Fleet::of_one(gpu(20.0));
    let target = fleet.target();
    fleet.limit(None, Limits { gpus_max: Some(0), job_ms_max: Some(1_000), priority_max: None });
    let waiting = fleet.submit(needs(1.0));
    let server = fleet.serve(&target);
    fleet.wait(Policy::RUN_MS_MIN);
    assert_eq!((fleet.settle(), fleet.ending(server, 10_000)), (Vec::new(), None));
    let rows = fleet.state.usage_report(Default::default(), fleet.now_ms).rows;
    assert_eq!((&rows[0].user, rows[0].gpu_ms), (&None, Policy::RUN_MS_MIN));
    fleet.limit(None, Limits { gpus_max: Some(1), ..Limits::default() });
    assert_eq!(fleet.ending(server, 10_000), Some(Ending::Yield(waiting)));
}

#[test]
fn a_server_stays_if_its_gpu_would_not_help_the_waiting_job() {
    let mut fleet = Fleet::of_one(gpu(8.0));
    let target = fleet.target();
    let server = fleet.serve(&target);
    fleet.join_with("two", gpu(24.0), &[]);
    fleet.submit(needs(20.0));
    fleet.submit(needs(20.0));
    fleet.settle();
    fleet.wait(Policy::RUN_MS_MIN);
    assert_eq!(fleet.ending(server, 60_000), None);
}

#[test]
fn a_server_that_loses_its_gpu_is_replaced_by_one_that_fits_another() {
    let mut fleet = Fleet::of_one(gpu(24.0));
    let target = fleet.target();
    let server = fleet.serve(&target);
    fleet.apply(Command::Pause { agent: name("one"), paused: true });
    fleet.release(server);
    assert_eq!(fleet.ending(server, 0), None);
    fleet.join_with("two", gpu(5.0), &[]);
    assert_eq!(fleet.ending(server, 0), Some(Ending::Oversized));
    fleet.apply(Command::Cancel { job: server, now_ms: fleet.now_ms });
    let smaller = fleet.serve(&target);
    assert_eq!(fleet.place(smaller), Some("two"));
}

#[test]
fn an_ended_server_keeps_no_file_teaches_no_correction_and_is_nobodys_last_job() {
    let mut fleet = Fleet::of_one(gpu(24.0));
    let target = fleet.target();
    let server = fleet.serve(&target);
    let peak = Some(Peak { bytes: ByteSize(20 * GIB), source: PeakSource::Trainer });
    fleet.report(server, 1, "one", Report::Released { message: "".into(), vram_bytes_peak: peak });
    assert!(fleet.state.corrections() == State::default().corrections());
    assert_eq!(fleet.job(server).files().count(), 1);
    fleet.apply(Command::Cancel { job: server, now_ms: fleet.now_ms });
    assert_eq!(fleet.job(server).files().count(), 0);
    let own = JobFilter { own: true, ..JobFilter::default() };
    assert_eq!(list::page(&fleet.state, &fleet.liveness, &own, &|_| true).jobs[0].id, target.job);
    let read: State = serde_json::from_slice(&serde_json::to_vec(&fleet.state).unwrap()).unwrap();
    assert_eq!(read, fleet.state);
}

#[test]
fn a_server_stays_for_a_job_that_could_not_start_in_its_place() {
    let mut fleet = Fleet::of_one(Offer { max_jobs_per_gpu: Some(2), ..gpu(24.0) });
    let target = fleet.target();
    fleet.submit(asks(1.0, "anti_affinity: x"));
    let server = fleet.serve(&target);
    fleet.submit(asks(1.0, "anti_affinity: x"));
    fleet.wait(10_000);
    assert_eq!(fleet.ending(server, 10_000), None);
    let other = fleet.submit(asks(1.0, "anti_affinity: z"));
    assert_eq!(fleet.ending(server, 10_000), Some(Ending::Yield(other)));
}
