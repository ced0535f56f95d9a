//! Removal of versions, and the files that a version keeps.

use std::collections::BTreeSet;

use fleetune_scheduler::registry::prompts::private_prompts;
use fleetune_scheduler::serving::Reader;
use fleetune_scheduler::serving::model::ServedModel;
use fleetune_scheduler::state::{Command, Job, Report};
use fleetune_scheduler::stored_bytes::stored_bytes;
use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::registry::{ModelFileSet, PrivatePrompts};
use fleetune_shared::result_files::TRAINED_PROMPTS_FILE;
use fleetune_shared::stored_bytes::StoredKind;
use fleetune_shared::{
    ByteSize, JobId, JobSelection, JobSpec, PipelinePhase, PipelineSpec, RequestId, StageNeed,
    StageSpec, StageWork, SweepChange, SweepInputs, SweepSpec,
};

use super::{ADAPTER_BYTES, BASE_BYTES, adapter, assert_refused, evaluation, file};
use crate::scenario::{Fleet, asks, gpu, model, needs, of};

/// Keys of a recipe that continues `q@1`, and of one that asks it for grades.
const USES: [&str; 2] = [
    "init_adapter: 'model:q@1'",
    "test_split_size: 2\nscorers: [{judge: {model: 'model:q@1', rubric: Good}}]",
];

/// User who may read no job.
struct OtherUser;

impl Reader for OtherUser {
    fn name(&self) -> Option<&str> {
        Some("bob")
    }

    fn may_read(&self, _: &Job) -> bool {
        false
    }
}

/// Returns a fleet in which `q@1` and `q@2` have the blobs 1 and 2.
fn two_versions() -> Fleet {
    let mut fleet = Fleet::new();
    assert_eq!([1, 2].map(|blob| fleet.register("ann", "q", blob)), [Ok(1), Ok(2)]);
    fleet
}

/// Checks that some work keeps `q@1` and no other version, even from an admin, until the command `end`.
#[track_caller]
fn assert_kept_until(mut fleet: Fleet, work: &str, end: Command) {
    for references in [&["q@1"][..], &["q@2", "q@1"], &["q"]] {
        let used = format!("model:q@1 is used by {work}");
        assert_refused(fleet.remove_models("root", references), &used);
    }
    fleet.remove_models("ann", &["q@2"]).unwrap();
    fleet.apply(end).reply.unwrap();
    fleet.remove_models("ann", &["q@1"]).unwrap();
}

fn sweep(keys: &str, parameters: &str) -> Box<SweepSpec> {
    let text = format!(
        "model_name_or_path: m\ndataset_name: d\n{keys}\n\
         sweep: {{strategy: grid, parameters: {{{parameters}}}}}"
    );
    let inputs =
        vec![SweepInputs { values: Default::default(), files: Vec::new(), model: model() }];
    let recipe = RecipeKeys::read(&text).unwrap();
    Box::new(SweepSpec { name: "s".into(), user: "bob".into(), recipe, inputs, dtype_for: None })
}

/// Lets a job of `user` make the adapter with this blob.
fn train(fleet: &mut Fleet, user: &str, blob: u8) -> JobId {
    let weights = adapter(blob).weights;
    let id =
        fleet.submit(JobSpec { inputs: weights.inputs()[..1].to_vec(), ..of(user, needs(1.0)) });
    fleet.settle();
    let report = Report::Finished { artifact: weights.artifact(), summary: Box::default() };
    fleet.report(id, 1, "one", report).reply.unwrap();
    id
}

/// Returns the blobs that stay stored without the jobs in `removed`.
fn needed(fleet: &Fleet, removed: &[JobId]) -> BTreeSet<u8> {
    let removed = removed.iter().copied().collect();
    fleet.state.files_needed(&removed).map(|file| file.blob.0[0]).collect()
}

#[test]
fn an_alias_keeps_its_version_and_all_others_of_the_request() {
    let mut fleet = two_versions();
    fleet.set_alias("ann", "q", "prod", Some(2)).unwrap();
    for references in [&["q@2"][..], &["q@prod"], &["q@1", "q@2"], &["q"]] {
        assert_refused(fleet.remove_models("root", references), "has the alias `prod`");
    }
    fleet.set_alias("ann", "q", "prod", Some(1)).unwrap();
    assert_eq!(fleet.remove_models("ann", &["q@2", "q@latest"]).unwrap().versions.len(), 1);
    assert_eq!(fleet.number_of("q"), Ok(1));
}

#[test]
fn an_unfinished_job_keeps_the_version_that_it_trains_evaluates_or_asks() {
    for spec in USES.map(|keys| asks(1.0, keys)).into_iter().chain([evaluation(&adapter(1))]) {
        let mut fleet = two_versions();
        let job = fleet.submit(of("bob", spec));
        assert_kept_until(fleet, "job 1", Command::Cancel { job, now_ms: 1_000 });
    }
}

#[test]
fn a_sweep_keeps_the_versions_of_trials_that_have_not_begun() {
    let among_values = sweep("", "init_adapter: [folder, 'model:q@1']");
    for spec in USES.map(|keys| sweep(keys, "seed: [1, 2]")).into_iter().chain([among_values]) {
        let (mut fleet, request, now_ms) = (two_versions(), RequestId("s".into()), 1_000);
        fleet.apply(Command::StartSweep { request, spec, now_ms }).reply.unwrap();
        let end = Command::ChangeSweep { sweep: "s".into(), change: SweepChange::Cancel, now_ms };
        assert_kept_until(fleet, "sweep", end);
    }
}

#[test]
fn a_pipeline_keeps_the_versions_of_stages_that_wait() {
    let job = |spec| StageWork::Job { spec: Box::new(spec) };
    let mut works = Vec::from(USES.map(|keys| job(asks(1.0, keys))));
    works.extend(USES.map(|keys| StageWork::Sweep { spec: sweep(keys, "seed: [1, 2]") }));
    works.push(job(evaluation(&adapter(1))));
    for work in works {
        let after_first = vec![StageNeed { stage: 0, role: None }];
        let stages = vec![
            StageSpec { name: "first".into(), needs: Vec::new(), work: job(needs(1.0)) },
            StageSpec { name: "second".into(), needs: after_first, work },
        ];
        let spec = Box::new(PipelineSpec { name: "p".into(), user: "bob".into(), stages });
        let (mut fleet, request, now_ms) = (two_versions(), RequestId("p".into()), 1_000);
        fleet.apply(Command::StartPipeline { request, spec, now_ms }).reply.unwrap();
        let end = fleetune_scheduler::pipeline::ending(
            &fleet.state,
            "p",
            PipelinePhase::Cancelled,
            now_ms,
        );
        assert_kept_until(fleet, "pipeline", end);
    }
}

#[test]
fn a_server_keeps_the_files_of_its_base_and_no_version() {
    let mut fleet = two_versions();
    fleet.join_with("one", gpu(24.0), &[]);
    let find = |fleet: &Fleet, name| ServedModel::find(&fleet.state, &OtherUser, name);
    let served = find(&fleet, "model:q@1").unwrap();
    assert_eq!(served.adapter, Some(adapter(1).weights.artifact()));
    let server = fleet.submit(served.new_server(&fleet.state, &fleet.liveness, 1_000).unwrap());
    fleet.settle();
    fleet.start(server);
    assert_eq!(find(&fleet, "model:q").unwrap().server(&fleet.state).unwrap().id, server);
    let freed = fleet.remove_models("ann", &["q"]).unwrap().bytes_freed;
    assert_eq!((freed, needed(&fleet, &[])), (ByteSize(2 * ADAPTER_BYTES), [0].into()));
    assert!(find(&fleet, "model:q@1").is_err());
}

#[test]
fn a_file_is_freed_with_the_last_job_or_version_that_has_it() {
    let mut fleet = Fleet::with(&[("one", 24.0)]);
    let jobs = [1, 2].map(|blob| train(&mut fleet, "ann", blob));
    let mut version = adapter(1);
    version.card = Some(file("card.json", 9, 1));
    for name in ["q", "copy", "early"] {
        fleet.register_as("ann", "first", name, &version, &[]).unwrap();
    }
    fleet.register("ann", "early", 2).unwrap();
    let free = |fleet: &mut Fleet, name| fleet.remove_models("ann", &[name]).unwrap().bytes_freed.0;
    assert_eq!(free(&mut fleet, "early"), 0);
    assert_eq!(needed(&fleet, &jobs), [0, 1, 9].into());

    let planned = fleet.state.removal(&JobSelection::default()).unwrap();
    assert_eq!(planned.bytes_freed, ByteSize(ADAPTER_BYTES));
    fleet.apply(Command::RemoveJobs { jobs: planned.jobs }).reply.unwrap();
    assert_eq!(free(&mut fleet, "copy"), 0);
    assert_eq!(needed(&fleet, &[]), [0, 1, 9].into());
    assert_eq!(free(&mut fleet, "q"), BASE_BYTES + ADAPTER_BYTES + 1);
    assert_eq!(needed(&fleet, &[]), [].into());
}

#[test]
fn du_counts_a_registered_file_once_for_the_owner_of_the_name() {
    let mut fleet = Fleet::with(&[("one", 24.0)]);
    for blob in [1, 2] {
        train(&mut fleet, "bob", blob);
    }
    for request in ["first", "second"] {
        fleet.register_as("ann", request, "q", &adapter(1), &[]).unwrap();
    }
    let all = stored_bytes(&fleet.state, |_| true).users;
    assert_eq!(all["ann"], [(StoredKind::Registered, ByteSize(BASE_BYTES + ADAPTER_BYTES))].into());
    assert_eq!(all["bob"], [(StoredKind::Results, ByteSize(ADAPTER_BYTES))].into());
    let alone = stored_bytes(&fleet.state, |user| user == "bob").kinds();
    assert_eq!(alone[&StoredKind::Results], ByteSize(2 * ADAPTER_BYTES));
}

#[test]
fn a_version_keeps_the_prompts_of_a_version_before_several_jobs() {
    let hashes = |blob: u8| file(TRAINED_PROMPTS_FILE, 100 + blob, 1);
    let weights = |blob: u8| {
        let mut weights = adapter(blob).weights;
        weights.adapter_files.push(hashes(blob));
        weights
    };
    let run = |fleet: &mut Fleet, user: &str, start: &ModelFileSet, blob: u8| {
        let id = fleet.submit(JobSpec { inputs: start.inputs(), ..of(user, needs(1.0)) });
        fleet.settle();
        let artifact = weights(blob).artifact();
        let report = Report::Finished { artifact, summary: Box::default() };
        fleet.report(id, 1, "one", report).reply.unwrap();
        id
    };
    // A version of 0.8.0 has its hashes only in its job.
    for is_of_release in [false, true] {
        let mut fleet = Fleet::with(&[("one", 24.0)]);
        let mut version = adapter(1);
        let of_ann = PrivatePrompts { user: "ann".into(), file: hashes(1) };
        if is_of_release {
            let base = ModelFileSet { adapter_files: Vec::new(), ..weights(1) };
            version.origin.job = Some(run(&mut fleet, "ann", &base, 1));
        } else {
            version.prompts.push(of_ann.clone());
        }
        fleet.register_as("ann", "first", "q", &version, &[]).unwrap();
        run(&mut fleet, "bob", &version.weights, 2);
        let kept = private_prompts(&fleet.state, "bob", &weights(2).inputs(), &weights(3));
        assert_eq!(kept, [PrivatePrompts { user: "bob".into(), file: hashes(3) }, of_ann]);
    }
}
