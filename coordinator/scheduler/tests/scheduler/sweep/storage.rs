//! Stored files of a sweep with pruned trials: their sizes, their expiry and their protection.

use std::collections::{BTreeMap, BTreeSet};

use fleetune_scheduler::internal::{KeptTags, Operation, stored_bytes};
use fleetune_scheduler::state::{Command, Report, State};
use fleetune_shared::internal::StoredKind;
use fleetune_shared::view::JobPhase;
use fleetune_shared::{
    AnnotationChange, Artifact, ArtifactFile, ArtifactKind, BlobHash, ByteSize, JobId,
    JobSelection, TrainSummary,
};

use super::Simulation;
use crate::scenario::Fleet;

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

#[test]
fn pruned_trials_expire_by_their_own_time_unless_they_are_tagged() {
    let mut fleet = after_a_sweep();
    let mut pruned = in_phase(&fleet, JobPhase::Pruned);
    let (short, long) = (Some(AGE_MS / 2), Some(AGE_MS * 2));
    let untagged = KeptTags::default();
    assert_eq!(untagged.expired(&fleet.state, long, short), pruned);
    assert!(untagged.expired(&fleet.state, None, long).is_empty());
    assert_eq!(untagged.expired(&fleet.state, short, long).len(), 9);

    let kept = tag(&mut fleet, pruned.pop_first().unwrap());
    assert_eq!(kept.expired(&fleet.state, None, short), pruned);
    assert_eq!(kept.expired(&fleet.state, short, None).len(), 8);
}

#[test]
fn a_tagged_result_keeps_its_inputs_and_the_tags_are_in_snapshots() {
    let mut fleet = after_a_sweep();
    let best = in_phase(&fleet, JobPhase::Succeeded).pop_first().unwrap();
    let tags = tag(&mut fleet, best);
    let entry = fleet.state.decide(Command::Clock { now_ms: fleet.now_ms });
    fleet.state.apply_entry(Operation::KeepTags(tags).beside(entry)).reply.unwrap();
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
