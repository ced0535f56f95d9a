//! Stored files of a sweep with pruned trials: their sizes, their expiry and their protection.

use std::collections::{BTreeMap, BTreeSet};

use fleetune_scheduler::retention::Retention;
use fleetune_scheduler::retention::judges::JudgesInUse;
use fleetune_scheduler::serving::in_use::ModelsInUse;
use fleetune_scheduler::serving::model::ModelOrigin;
use fleetune_scheduler::state::kept_tags::KeptTags;
use fleetune_scheduler::state::{Command, Report, State};
use fleetune_scheduler::stored_bytes::stored_bytes;
use fleetune_shared::input_names::EvalFile;
use fleetune_shared::stored_bytes::StoredKind;
use fleetune_shared::view::JobPhase;
use fleetune_shared::{
    AnnotationChange, Artifact, ArtifactFile, ArtifactKind, BlobHash, ByteSize, EvalSpec, Input,
    InputRole, JobId, JobSelection, JobSpec, PipelineSpec, RequestId, StageSpec, StageWork,
    SweepSpec, TrainSummary, Work,
};
use serde_json::json;

use super::Simulation;
use crate::scenario::{Fleet, asks, gpu, needs};

const AGE_MS: u64 = 60_000;

/// Returns a fleet whose sweep ended [`AGE_MS`] ago. Each trial has 10 bytes of its own, and all
/// share 100 bytes of data.
fn after_a_sweep() -> Fleet {
    let mut simulation = Simulation::new(1);
    simulation.fleet.stopwatch = Some((1, 0));
    simulation
        .begin("{strategy: asha, trials: 9, parameters: {learning_rate: {min: 1e-5, max: 1e-2}}}");
    while let Some(id) = simulation.next() {
        let pause_at = simulation.fleet.job(id).pause_at();
        let step = (pause_at.unwrap_or(1.0) * 90.0).ceil() as u64;
        let kind = pause_at.map_or(ArtifactKind::Adapter, |_| ArtifactKind::Checkpoint);
        let name = "weights".to_owned().try_into().unwrap();
        let file =
            ArtifactFile { name, blob: BlobHash([100 + id.0 as u8; 32]), bytes: ByteSize(10) };
        let artifact = Artifact { kind, step, files: vec![file] };
        let summary =
            TrainSummary { steps: step, eval_metric: Some(id.0 as f64), ..TrainSummary::default() };
        simulation.report(id, Report::Finished { artifact, summary: Box::new(summary) });
    }
    let mut fleet = simulation.fleet;
    fleet.wait(AGE_MS);
    fleet.apply(Command::Clock { now_ms: fleet.now_ms });
    fleet
}

fn in_phase(fleet: &Fleet, phase: JobPhase) -> BTreeSet<JobId> {
    let jobs = fleet.state.jobs().filter(|job| job.phase.kind() == phase);
    let jobs: BTreeSet<_> = jobs.map(|job| job.id).collect();
    assert!(!jobs.is_empty(), "{phase:?}");
    jobs
}

fn tag(fleet: &mut Fleet, job: JobId) -> KeptTags {
    let change = AnnotationChange { add: vec!["paper".into()], ..AnnotationChange::default() };
    fleet.apply(Command::Annotate { job, change }).reply.unwrap();
    KeptTags::default().updated(vec![(7, Some(["paper".to_owned()].into()))])
}

fn retention(
    fleet: &Fleet,
    tags: &KeptTags,
    results_ms: Option<u64>,
    pruned_ms: Option<u64>,
) -> Retention {
    let judges = JudgesInUse::of(&fleet.state, |_| None);
    let (state, served) = (fleet.state.clone(), ModelsInUse::default());
    Retention { state, results_ms, pruned_ms, tags: tags.clone(), judges, served }
}

/// Returns the jobs whose files have expired by now, if results are kept for `kept_ms`.
pub(crate) fn expired(fleet: &Fleet, kept_ms: u64) -> BTreeSet<JobId> {
    let state = fleet.state.at(&fleet.reading().expect("ages need a stopwatch"));
    Retention { state, ..retention(fleet, &KeptTags::default(), Some(kept_ms), None) }.expired()
}

#[test]
fn a_served_result_stays_and_its_age_counts_from_its_last_request() {
    let fleet = after_a_sweep();
    let best = in_phase(&fleet, JobPhase::Succeeded).pop_first().unwrap();
    let rules = |kept_ms, idle_ms| {
        let idle_ms = [(ModelOrigin::Job(best), idle_ms)].into();
        let served = ModelsInUse { idle_ms, idle_ms_max: 1000, inherited_up_to: None };
        Retention { served, ..retention(&fleet, &KeptTags::default(), Some(kept_ms), None) }
    };
    let keeper = rules(1, 1000).of(fleet.job(best)).unwrap().kept_by;
    assert_eq!(keeper.as_deref(), Some("a server"));
    for (kept_ms, idle_ms, is_expired) in
        [(1, 1000, false), (1, 1001, true), (5000, 5000, false), (5000, 5001, true)]
    {
        let expired = rules(kept_ms, idle_ms).expired();
        assert_eq!(expired.contains(&best), is_expired, "{kept_ms} {idle_ms}");
        assert!(expired.iter().any(|job| *job != best));
    }
}

#[test]
fn files_expire_at_the_date_that_their_job_shows() {
    let mut fleet = after_a_sweep();
    let best = in_phase(&fleet, JobPhase::Succeeded).pop_first().unwrap();
    let rules = |fleet: &Fleet| retention(fleet, &KeptTags::default(), Some(2 * AGE_MS), None);
    let date_ms = fleet.state.sweep("s").unwrap().ended_ms.unwrap() + 2 * AGE_MS;
    for (now_ms, is_expired) in [(date_ms, false), (date_ms + 1, true)] {
        assert_eq!(rules(&fleet).of(fleet.job(best)).unwrap().expires_ms, Some(date_ms));
        fleet.wait(now_ms - fleet.now_ms);
        fleet.apply(Command::Clock { now_ms });
        assert_eq!(rules(&fleet).expired().contains(&best), is_expired);
    }
}

#[test]
fn a_tag_that_no_coordinator_names_holds_while_a_job_has_it() {
    let mut fleet = after_a_sweep();
    let job = JobId(1);
    let tags = tag(&mut fleet, job);
    fleet.apply_now(Command::KeepTags(tags)).reply.unwrap();
    let tags = KeptTags::default().with_tags_in_use(&fleet.state);
    let shown = retention(&fleet, &tags, Some(1), None).of(fleet.job(job)).unwrap();
    assert_eq!((shown.expires_ms, shown.kept_by.as_deref()), (None, Some("the tag `paper`")));
    assert_eq!(shown.keep_tags, ["paper"]);
    let change = AnnotationChange { remove: vec!["paper".into()], ..AnnotationChange::default() };
    fleet.apply(Command::Annotate { job, change }).reply.unwrap();
    assert!(KeptTags::default().with_tags_in_use(&fleet.state).is_empty());
}

#[test]
fn the_judge_of_any_unfinished_work_stays() {
    let mut fleet = after_a_sweep();
    fleet.version = "0.5.0";
    fleet.join_with("new", gpu(24.0), &[]);
    let judge = in_phase(&fleet, JobPhase::Succeeded).pop_first().unwrap();
    let scorers = json!([{"judge": {"model": format!("job:{judge}"), "rubric": "Good"}}]);
    let training = asks(1.0, &format!("test_split_size: 2\nscorers: {scorers}"));
    let name = EvalFile::Scorers.name().to_owned().try_into().unwrap();
    let file = ArtifactFile { name, blob: BlobHash([7; 32]), bytes: ByteSize(60) };
    let inputs = vec![Input { role: InputRole::Data, file }];
    let evaluation = JobSpec { work: Work::Eval(EvalSpec::default()), inputs, ..needs(1.0) };
    let search = json!({"parameters": {"rewards": {"values": [scorers, ["json"]]}}});
    let sweep = json!({"name": "t", "recipe": {"sweep": search}, "inputs": []});
    let sweep: SweepSpec = serde_json::from_value(sweep).unwrap();
    let (request, now_ms) = (|| RequestId("judged".into()), fleet.now_ms);
    let submit = |spec| Command::Submit { request: request(), specs: vec![spec], now_ms };
    let pipeline = |work| {
        let stages = vec![StageSpec { name: "last".into(), needs: Vec::new(), work }];
        let spec = PipelineSpec { name: "p".into(), user: String::new(), stages };
        Command::StartPipeline { request: request(), spec: spec.into(), now_ms }
    };
    let before = fleet.state.clone();
    for (command, work) in [
        (submit(training), "job 10"),
        (pipeline(StageWork::Sweep { spec: sweep.clone().into() }), "pipeline `p`"),
        (Command::StartSweep { request: request(), spec: sweep.into(), now_ms }, "sweep `t`"),
        (pipeline(StageWork::Job { spec: evaluation.clone().into() }), "pipeline `p`"),
        (submit(evaluation), "job 10"),
    ] {
        fleet.state = before.clone();
        fleet.apply(command).reply.unwrap();
        let state = &fleet.state;
        let judges = JudgesInUse::of(state, |_| Some(vec![format!("job:{judge}")]));
        let all = JobSelection { sweep: Some("s".into()), ..JobSelection::default() };
        let (removal, kept) = judges.spare(state, &all, state.removal(&all).unwrap()).unwrap();
        assert_eq!((removal.bytes_freed, kept), (ByteSize(80), BTreeSet::from([judge])), "{work}");
        let named = JobSelection { jobs: [judge].into(), ..JobSelection::default() };
        assert!(judges.spare(state, &named, state.removal(&named).unwrap()).is_err());
        let rules = Retention { judges, ..retention(&fleet, &KeptTags::default(), Some(1), None) };
        assert_eq!(rules.of(fleet.job(judge)).unwrap().kept_by.as_deref(), Some(work));
        assert_eq!(rules.expired(), removal.jobs);
    }
    let expired = |fleet: &Fleet| retention(fleet, &KeptTags::default(), Some(1), None).expired();
    assert!(expired(&fleet).is_empty(), "a list that cannot be read may name any of them");
    let (state, named) =
        (&fleet.state, JobSelection { jobs: [judge].into(), ..JobSelection::default() });
    let judges = JudgesInUse::of(state, |_| None);
    assert_eq!((judges.unread_work(), judges.unread_files().len()), (Some("job 10"), 1));
    let (removal, _) = judges.spare(state, &named, state.removal(&named).unwrap()).unwrap();
    assert_eq!(removal.jobs, named.jobs, "but it refuses no user's removal");
    fleet.apply(Command::Cancel { job: JobId(10), now_ms }).reply.unwrap();
    assert!(expired(&fleet).contains(&judge));
}

#[test]
fn pruned_trials_expire_by_their_own_time_unless_they_are_tagged() {
    let mut fleet = after_a_sweep();
    let mut pruned = in_phase(&fleet, JobPhase::Pruned);
    let (short, long) = (Some(AGE_MS / 2), Some(AGE_MS * 2));
    let untagged = KeptTags::default();
    assert_eq!(retention(&fleet, &untagged, long, short).expired(), pruned);
    assert!(retention(&fleet, &untagged, None, long).expired().is_empty());
    assert_eq!(retention(&fleet, &untagged, short, long).expired().len(), 9);

    let kept = tag(&mut fleet, pruned.pop_first().unwrap());
    assert_eq!(retention(&fleet, &kept, None, short).expired(), pruned);
    assert_eq!(retention(&fleet, &kept, short, None).expired().len(), 8);
}

#[test]
fn a_tagged_result_keeps_its_inputs_and_the_tags_are_in_snapshots() {
    let mut fleet = after_a_sweep();
    let best = in_phase(&fleet, JobPhase::Succeeded).pop_first().unwrap();
    let tags = tag(&mut fleet, best);
    let entry =
        fleet.state.decide([Command::Clock { now_ms: fleet.now_ms }, Command::KeepTags(tags)]);
    fleet.state.apply_entry(entry).reply.unwrap();
    let state: State = serde_json::from_str(&serde_json::to_string(&fleet.state).unwrap()).unwrap();

    let sweep = JobSelection { sweep: Some("s".into()), ..JobSelection::default() };
    let planned = state.removal(&sweep).unwrap();
    assert_eq!(planned.bytes_freed, ByteSize(190));
    let (removal, kept) = KeptTags::of(&state).spare(&state, &sweep, planned).unwrap();
    assert_eq!((removal.jobs.len(), removal.bytes_freed), (8, ByteSize(80)));
    assert_eq!(kept, BTreeSet::from([best]));
}

#[test]
fn a_shared_file_counts_once_and_only_for_the_selected_users() {
    let fleet = after_a_sweep();
    let bytes = |phase| ByteSize(10 * in_phase(&fleet, phase).len() as u64);
    let expected = BTreeMap::from([
        (StoredKind::Results, bytes(JobPhase::Succeeded)),
        (StoredKind::Data, ByteSize(100)),
        (StoredKind::Pruned, bytes(JobPhase::Pruned)),
    ]);
    assert_eq!(stored_bytes(&fleet.state, |_| true).users["ann"], expected);
    assert!(stored_bytes(&fleet.state, |user| user == "bob").users.is_empty());
}
