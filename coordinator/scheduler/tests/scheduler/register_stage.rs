//! The stage with which a pipeline registers its result.

use fleetune_scheduler::pipeline;
use fleetune_scheduler::pipeline::registration::due_registrations;
use fleetune_scheduler::stage_status::stage_statuses;
use fleetune_scheduler::state::group_stop::GroupStop;
use fleetune_scheduler::state::pipeline_control::PipelineChange;
use fleetune_scheduler::state::register_stage::StageVersion;
use fleetune_scheduler::state::registry::Registry;
use fleetune_scheduler::state::registry::change::Editor;
use fleetune_scheduler::state::{Command, State};
use fleetune_shared::pipeline::RegisterSpec;
use fleetune_shared::registry::GateDecision;
use fleetune_shared::view_query::GroupKind;
use fleetune_shared::{
    ArtifactFile, BlobHash, ByteSize, JobId, PipelinePhase, PipelineSpec, RequestId, StageNeed,
    StageSpec, StageWork,
};
use serde_json::json;

use crate::registry::decision;
use crate::scenario::{Fleet, model, needs};

/// Returns a fleet in which job 1 runs for the pipeline `p`.
fn running() -> Fleet {
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    submit(&mut fleet, "p", "prod");
    fleet
}

fn submit(fleet: &mut Fleet, name: &str, alias: &str) {
    let work = StageWork::Job { spec: Box::new(needs(8.0)) };
    let sft = StageSpec { name: "sft".into(), needs: Vec::new(), work };
    let (model, aliases) = ("m".parse().unwrap(), vec![alias.parse().unwrap()]);
    let keep = StageSpec {
        name: "keep".into(),
        needs: vec![StageNeed { stage: 0, role: None }],
        work: StageWork::Register {
            spec: RegisterSpec {
                model,
                aliases,
                note: String::new(),
                gate: None,
                goal: None,
                disclose_tools: false,
            },
        },
    };
    let stages = vec![sft, keep];
    let spec = Box::new(PipelineSpec { name: name.into(), user: String::new(), stages });
    let (request, now_ms) = (RequestId(name.into()), fleet.now_ms);
    fleet.apply(Command::StartPipeline { request, spec, now_ms }).reply.unwrap();
    advance(fleet);
}

fn advance(fleet: &mut Fleet) {
    fleet.advance_pipelines();
    fleet.settle();
}

/// Does what a leader does for a due result. Returns whether the state has taken the entry.
fn register(fleet: &mut Fleet, name: &str, user: &str) -> bool {
    register_with(fleet, (name, user), "first", Vec::new())
}

/// Does the same with the leader's `decisions`, for weights with this `file`.
fn register_with(
    fleet: &mut Fleet,
    (name, user): (&str, &str),
    file: &str,
    decisions: Vec<GateDecision>,
) -> bool {
    let stored = ArtifactFile {
        name: format!("{file}.bin").try_into().unwrap(),
        blob: BlobHash([1; 32]),
        bytes: ByteSize(1),
    };
    let version = json!({
        "author": user, "created_ms": 0, "origin": {"name": "job:1"}, "base_name": "",
        "weights": {"model_files": [stored], "adapter_files": [], "model": model()},
    });
    let editor = Editor { user: user.into(), is_admin: false, keeps_owner: true };
    let result = StageVersion::Ready {
        version: serde_json::from_value(version).unwrap(),
        editor,
        decisions,
    };
    let operation = PipelineChange::EndRegisterStage { pipeline: name.into(), result };
    fleet.apply_now(Command::PipelineControl(operation)).reply.is_ok()
}

/// Returns the phase of a pipeline, and the status and the message of its last stage.
fn ending(fleet: &mut Fleet, name: &str) -> (PipelinePhase, String) {
    advance(fleet);
    let view = pipeline::view(&fleet.state, fleet.state.pipeline(name).unwrap(), 0);
    let word = stage_statuses(&fleet.state, &view).remove(1).word;
    (view.phase, format!("{word}: {}", view.stages[1].message.as_deref().unwrap_or_default()))
}

#[test]
fn a_result_is_registered_once_before_its_pipeline_ends() {
    let mut fleet = running();
    assert_eq!(due_registrations(&fleet.state), []);
    fleet.finish(JobId(1));
    assert_eq!(ending(&mut fleet, "p"), (PipelinePhase::Running, "waiting: ".into()));
    // A new leader may have only a snapshot.
    let copy: State = serde_json::from_str(&json!(fleet.state).to_string()).unwrap();
    assert_eq!(due_registrations(&copy)[0].job, JobId(1));
    assert!(register(&mut fleet, "p", "ann") && !register(&mut fleet, "p", "ann"));
    assert_eq!(due_registrations(&fleet.state), []);
    let added = "succeeded: registered as model:m@1, model:m@prod";
    assert_eq!(ending(&mut fleet, "p"), (PipelinePhase::Succeeded, added.into()));

    submit(&mut fleet, "again", "next");
    assert!(register(&mut fleet, "again", "ann"));
    let equal = "reused: equal to model:m@1, model:m@next";
    assert_eq!(ending(&mut fleet, "again"), (PipelinePhase::Succeeded, equal.into()));

    submit(&mut fleet, "foreign", "stolen");
    assert!(register(&mut fleet, "foreign", "bob"));
    let (phase, stage) = ending(&mut fleet, "foreign");
    assert_eq!(phase, PipelinePhase::Failed);
    assert!(stage.starts_with("failed: model `m` belongs to `ann`"), "{stage}");
    let model = Registry::of(&fleet.state).model(&"m".parse().unwrap()).unwrap();
    assert_eq!((model.count(), model.aliases_of(1).len()), (1, 2));
}

#[test]
fn nothing_is_registered_after_a_stop_or_a_failure() {
    let mut fleet = running();
    fleet.finish(JobId(1));
    let stop = GroupStop { kind: GroupKind::Pipeline, name: "p".into(), reason: String::new() };
    fleet.apply_now(Command::StopGroup(stop));
    assert_eq!(due_registrations(&fleet.state), []);
    assert!(!register(&mut fleet, "p", "ann"), "the leader had decided before the stop");
    assert_eq!(ending(&mut fleet, "p"), (PipelinePhase::Cancelled, "skipped: ".into()));
    assert!(Registry::of(&fleet.state).is_empty());

    let mut fleet = running();
    fleet.apply(Command::Cancel { job: JobId(1), now_ms: fleet.now_ms });
    assert_eq!(due_registrations(&fleet.state), []);
    let (phase, stage) = ending(&mut fleet, "p");
    assert_eq!(phase, PipelinePhase::Failed);
    assert!(stage.starts_with("skipped: it needs all other stages"), "{stage}");
}

#[test]
fn a_result_that_is_not_promoted_is_registered_and_fails_its_pipeline() {
    let mut fleet = running();
    fleet.finish(JobId(1));
    assert!(register_with(&mut fleet, ("p", "ann"), "first", vec![decision("prod", None, true)]));
    assert_eq!(ending(&mut fleet, "p").0, PipelinePhase::Succeeded);
    for (name, from, passed, expected) in [
        ("worse", Some(1), false, "failed: registered as model:m@2; not promoted: `prod` stays at"),
        ("late", None, true, "failed: registered as model:m@3; not promoted: `prod` was changed"),
        ("better", Some(1), true, "succeeded: registered as model:m@4, model:m@prod"),
    ] {
        submit(&mut fleet, name, "prod");
        assert!(register_with(
            &mut fleet,
            (name, "ann"),
            name,
            vec![decision("prod", from, passed)]
        ));
        let (phase, stage) = ending(&mut fleet, name);
        assert!(stage.starts_with(expected), "{stage}");
        assert_eq!(phase == PipelinePhase::Succeeded, name == "better");
    }
    let model = Registry::of(&fleet.state).model(&"m".parse().unwrap()).unwrap();
    assert_eq!(Vec::from_iter(model.history().map(|it| it.to)), [Some(1), Some(4)]);
}
