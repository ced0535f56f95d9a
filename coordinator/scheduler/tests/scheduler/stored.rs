//! Entries and snapshots as version 0.8.0 wrote them.

use fleetune_estimate::streaming::Streaming;
use fleetune_scheduler::pipeline::registration::registered_version;
use fleetune_scheduler::pipeline::view;
use fleetune_scheduler::state::kept_tags::KeptTags;
use fleetune_scheduler::state::stored::read_entry;
use fleetune_scheduler::state::{Command, Effect, Refusal, Reply, Report, StageStart, State};
use fleetune_shared::inputs::{InputKind, JobInputs};
use fleetune_shared::job::EvalTower;
use fleetune_shared::recipe::defaults::Edition;
use fleetune_shared::{ArtifactKind, BlobHash, Device, EvalSpec, JobSpec, Work};
use serde_json::{Value, json};

use crate::scenario::{Fleet, artifact, name, needs, with_whole_jobs};

/// Returns an entry of 0.8.0. One without an operation lacks that key.
fn entry(command: &Value, operation: Option<&Value>) -> Vec<u8> {
    let mut entry = json!({
        "command": command,
        "keeps_checkpoints": true,
        "clocks": {"stopwatch": 7, "elapsed_ms": 0, "date_ms": 2_000},
    });
    if let Some(operation) = operation {
        entry["operation"] = operation.clone();
    }
    entry.to_string().into_bytes()
}

fn apply(state: &mut State, command: &Value, operation: Option<&Value>) -> Result<Reply, Refusal> {
    state.apply_entry(read_entry(&entry(command, operation)).unwrap()).reply
}

fn with_agent() -> State {
    Fleet::with(&[("one", 10.0)]).state
}

fn clock() -> Value {
    json!({"command": "clock", "now_ms": 2_000})
}

fn pause(agent: &str) -> Value {
    json!({"command": "pause", "agent": agent, "paused": true})
}

fn keep_tags() -> Value {
    json!({"keep_tags": [[1, "best"]]})
}

fn is_paused(state: &State) -> bool {
    state.agent(&name("one")).unwrap().paused
}

#[test]
fn a_command_alone_is_one_change() {
    let read = read_entry(&entry(&pause("one"), None)).unwrap();
    assert_eq!(read.changes, [Command::Pause { agent: name("one"), paused: true }]);
    assert_eq!(read_entry(&serde_json::to_vec(&read).unwrap()).unwrap(), read);
    let mut state = with_agent();
    assert_eq!(state.apply_entry(read).reply, Ok(Reply::Done));
    assert!(is_paused(&state));
}

#[test]
fn an_operation_alone_follows_its_clock() {
    let read = read_entry(&entry(&clock(), Some(&keep_tags()))).unwrap();
    assert!(matches!(read.changes[..], [Command::Clock { .. }, Command::KeepTags(_)]));
    let mut state = with_agent();
    let applied = state.apply_entry(read);
    assert_eq!(applied.reply, Ok(Reply::Done));
    assert!(applied.effects.contains(&Effect::Replan) && !KeptTags::of(&state).is_empty());
}

#[test]
fn a_refusal_ends_an_entry_and_undoes_nothing() {
    let mut state = with_agent();
    assert!(apply(&mut state, &pause("unknown"), Some(&keep_tags())).is_err());
    assert!(KeptTags::of(&state).is_empty());

    let stop = json!({"stop_group": {"kind": "sweep", "name": "unknown", "reason": "stopped"}});
    let reply = apply(&mut state, &pause("one"), Some(&stop));
    assert_eq!(reply, Err(Refusal::UnknownSweep("unknown".into())));
    assert!(is_paused(&state));
}

#[test]
fn an_entry_with_an_unknown_part_is_not_read() {
    for (command, operation) in [
        (json!({"command": "reboot"}), None),
        (json!({"now_ms": 1}), None),
        (json!({"command": "clock", "now_ms": 1, "zone": "UTC"}), None),
        (clock(), Some(json!({"reboot": {}}))),
    ] {
        assert!(read_entry(&entry(&command, operation.as_ref())).is_err(), "{command}");
    }
    assert!(read_entry(b"{}").is_err());
}

fn stage(name: &str) -> Value {
    json!({"name": name, "needs": [], "work": {"kind": "job", "spec": needs(8.0)}})
}

fn register_stage() -> Value {
    json!({"name": "keep", "of": 0, "model": "m", "aliases": ["prod"], "note": ""})
}

/// Returns a line for each stage that users see of the pipeline `p`.
fn shown(state: &State) -> Vec<String> {
    let stages = view(state, state.pipeline("p").unwrap(), 0).stages.into_iter();
    let lines = stages.map(|it| {
        format!(
            "{} {:?} {}: {}",
            it.name,
            it.needs,
            it.phase.as_str(),
            it.message.unwrap_or_default()
        )
    });
    lines.collect()
}

#[test]
fn a_registering_stage_in_an_entry_leaves_the_tests_of_trials_their_indices() {
    let mut state = with_agent();
    let spec = json!({"name": "p", "user": "ann", "stages": [stage("sft"), stage("test")]});
    let start = json!({"command": "start_pipeline", "request": "r", "spec": spec, "now_ms": 2_000});
    let further = json!({"pipeline_control": {"with_register_stage": {
        "request": "r", "tests": [{"templates": [{"stage": 1}]}], "stage": register_stage(),
    }}});
    // The entry of a repeated request changes nothing.
    for _ in 0..2 {
        assert_eq!(apply(&mut state, &start, Some(&further)), Ok(Reply::Pipeline("p".into())));
        assert_eq!(
            shown(&state),
            ["sft [] waiting: ", "test [] waiting: ", r#"keep ["sft"] waiting: "#]
        );
    }

    let skip = json!({
        "command": "begin_stage", "pipeline": "p", "stage": 2,
        "start": {"start": "skip", "message": "no result"}, "now_ms": 2_000,
    });
    assert!(apply(&mut state, &skip, None).is_err(), "no test has this index yet");
    let tests = json!({"pipeline_control": {"add_tests": {
        "pipeline": "p", "template": 1, "after": 0,
        "stages": [[stage("test-1"), {"state": "waiting"}]], "is_last": true,
    }}});
    apply(&mut state, &clock(), Some(&tests)).unwrap();
    apply(&mut state, &skip, None).unwrap();
    let end = json!({"pipeline_control": {"end_register_stage": {
        "pipeline": "p", "result": {"refused": "no rights"},
    }}});
    apply(&mut state, &clock(), Some(&end)).unwrap();
    assert!(apply(&mut state, &clock(), Some(&end)).is_err());
    assert_eq!(
        shown(&state),
        ["sft [] waiting: ", "test-1 [] skipped: no result", r#"keep ["sft"] failed: no rights"#]
    );
}

#[test]
fn a_registering_stage_in_a_snapshot_becomes_the_last_of_its_pipeline() {
    for (end, number, line) in [
        (json!(null), None, "waiting: "),
        (json!({"added": 3}), Some(3), "succeeded: registered as model:m@3, model:m@prod"),
        (json!({"equal": 2}), Some(2), "reused: equal to model:m@2, model:m@prod"),
        (json!({"refused": "no rights"}), None, "failed: no rights"),
    ] {
        let mut snapshot = json!(State::default());
        snapshot["pipelines"] = json!({"p": {
            "spec": {"name": "p", "user": "ann", "stages": [stage("sft")]},
            "request": "r", "phase": "running", "submitted_ms": 1_000, "ended_ms": null,
            "stages": [{"state": "waiting"}],
        }});
        snapshot["register_stages"] = json!({"p": {"spec": register_stage(), "end": end}});
        let state: State = serde_json::from_str(&snapshot.to_string()).unwrap();
        assert_eq!(shown(&state)[1..], [format!(r#"keep ["sft"] {line}"#)]);
        assert_eq!(registered_version(state.pipeline("p").unwrap()).map(|it| it.number), number);
        let written = json!(state);
        assert!(written.get("register_stages").is_none());
        assert_eq!(serde_json::from_str::<State>(&written.to_string()).unwrap(), state);
    }
}

/// Role, name and size of an input.
type InputFile = (&'static str, &'static str, u64);

const NO_BASE: InputFile = ("adapter", "eval_no_base.json", 4);

/// Returns an evaluation of an adapter that 0.8.0 has stored, with further input `files`.
fn evaluation(files: &[InputFile]) -> Value {
    let mut spec: Value = serde_json::from_str(include_str!("stored/evaluation.json")).unwrap();
    for &(role, name, bytes) in files {
        let blob = BlobHash([bytes as u8; 32]);
        let input = json!({"role": role, "name": name, "blob": blob, "bytes": bytes});
        spec["inputs"].as_array_mut().unwrap().push(input);
    }
    spec
}

fn submission(spec: &Value) -> Value {
    json!({"command": "submit", "request": "s", "specs": [spec], "now_ms": 2_000})
}

fn stage_of(spec: &Value) -> Value {
    json!({"name": "test", "needs": [], "work": {"kind": "job", "spec": spec}})
}

fn pipeline_of(spec: &Value) -> Value {
    let spec = json!({"name": "p", "user": "ann", "stages": [stage_of(spec)]});
    json!({"command": "start_pipeline", "request": "p", "spec": spec, "now_ms": 2_000})
}

fn converted(command: &Value) -> Command {
    read_entry(&entry(command, None)).unwrap().changes.remove(0)
}

fn submitted(spec: &Value) -> JobSpec {
    let Command::Submit { mut specs, .. } = converted(&submission(spec)) else { panic!("{spec}") };
    specs.remove(0)
}

#[test]
fn markers_and_altered_estimates_become_the_fields_of_an_evaluation() {
    let work = |stored: &Value| {
        let spec = submitted(stored);
        let written = json!(spec);
        assert_eq!(
            [&written["inputs"], &written["estimates"]],
            [&stored["inputs"], &stored["estimates"]]
        );
        assert_eq!(JobInputs(&spec.inputs).of_kind(InputKind::Rows).count(), 1);
        *spec.evaluation().unwrap()
    };
    let plain = work(&evaluation(&[]));
    assert_eq!(
        (plain.no_base, plain.may_stream, plain.tower, plain.defaults_edition),
        (false, false, None, Edition::FIRST)
    );
    assert_eq!(work(&evaluation(&[NO_BASE])), EvalSpec { no_base: true, ..plain });

    let of_0_7 = evaluation(&[("data", "eval_layer_offloading.json", 4)]);
    let mut streamed = evaluation(&[]);
    // One of the two blocks has 36,864 bytes.
    streamed["estimates"]["cuda"]["weights"] = json!(205_440 - 36_864);
    let whole = submitted(&evaluation(&[])).vram_bytes_needed(Device::Cuda);
    for stored in [of_0_7, streamed] {
        assert_eq!(work(&stored), EvalSpec { may_stream: true, ..plain });
        assert_eq!(Streaming::of_job(&submitted(&stored)).map(|it| it.resident().need), whole);
    }

    let mut seeing =
        evaluation(&[("data", "eval_scorers.json", 2), ("data", "others.0.imagepack", 9)]);
    seeing["estimates"]["cpu"]["workspace"] = json!(700);
    seeing["estimates"]["cuda"]["workspace"] = json!(8_192 + 500);
    let tower = EvalTower { cpu_bytes: 700, gpu_bytes: 500, quantization: plain.quantization };
    assert_eq!(work(&seeing), EvalSpec { tower: Some(tower), ..plain });
}

#[test]
fn an_evaluation_is_converted_in_each_entry_that_can_have_one() {
    let spec = evaluation(&[NO_BASE]);
    let begin = json!({
        "command": "begin_stage", "pipeline": "p", "stage": 0,
        "start": {"start": "job", "spec": spec}, "now_ms": 2_000,
    });
    let tests = json!({"pipeline_control": {"add_tests": {
        "pipeline": "p", "template": 0, "after": 0,
        "stages": [[stage_of(&spec), {"state": "waiting"}]], "is_last": true,
    }}});
    for (command, operation) in [
        (submission(&spec), None),
        (pipeline_of(&spec), None),
        (begin, None),
        (clock(), Some(&tests)),
    ] {
        let written = json!(read_entry(&entry(&command, operation)).unwrap()).to_string();
        assert!(written.contains(r#""no_base":true,"defaults_edition":1"#), "{written}");
    }
}

#[test]
fn an_evaluation_in_a_snapshot_is_converted_once() {
    let (mut fleet, spec) = (Fleet::with(&[("one", 10.0)]), evaluation(&[NO_BASE]));
    for command in [submission(&spec), pipeline_of(&spec)] {
        fleet.apply(converted(&command)).reply.unwrap();
    }
    let stage = "/pipelines/p/spec/stages/0/work/spec/work";
    for (snapshot, job) in [
        (json!(fleet.state), "/jobs/0/common/work"),
        (with_whole_jobs(&fleet.state), "/jobs/1/spec/work"),
    ] {
        let read_with = |work: &Value| {
            let mut stored = snapshot.clone();
            for place in [job, stage] {
                stored.pointer_mut(place).unwrap().clone_from(work);
            }
            let read = json!(serde_json::from_str::<State>(&stored.to_string()).unwrap());
            ["/jobs/0/common/work", stage].map(|place| read.pointer(place).unwrap().clone())
        };
        let fields = json!(submitted(&spec).work);
        assert_eq!(read_with(&spec["work"]), [fields.clone(), fields]);
        // Once the job has an edition, its marker decides nothing.
        let with_base = json!(submitted(&evaluation(&[])).work);
        assert_eq!(read_with(&with_base), [with_base.clone(), with_base]);
    }
}

/// Returns a fleet with a complete training, and an evaluation of its result with further `files`.
fn with_training(files: &[InputFile]) -> (Fleet, Value) {
    let (mut fleet, training, mut spec) =
        (Fleet::with(&[("one", 10.0)]), needs(1.0), evaluation(files));
    spec["work"]["quantization"] = json!(training.recipe().unwrap().quantization);
    let id = fleet.submit(training);
    fleet.settle();
    fleet.start(id);
    fleet.finish(id);
    spec["work"]["result_of"] = json!(id);
    (fleet, spec)
}

/// Starts a pipeline whose only stage has `spec`, and returns how that stage begins.
fn start_of(fleet: &mut Fleet, spec: &Value) -> StageStart {
    fleet.apply(converted(&pipeline_of(spec))).reply.unwrap();
    match fleetune_scheduler::pipeline::steps(&fleet.state, fleet.now_ms).remove(0).remove(0) {
        Command::BeginStage { start, .. } => start,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_waiting_evaluation_begins_with_its_fields_and_its_edition() {
    let (mut fleet, spec) = with_training(&[NO_BASE]);
    let StageStart::Job { spec } = start_of(&mut fleet, &spec) else { panic!("no job begins") };
    let eval = spec.evaluation().unwrap();
    assert_eq!((eval.no_base, eval.defaults_edition), (true, Edition::FIRST));
}

#[test]
fn a_new_stage_reuses_an_evaluation_unless_that_lacks_the_wanted_base_or_has_other_defaults() {
    for (lacks_base, no_base, defaults_edition, is_reused) in [
        (false, false, Edition::FIRST, true),
        (false, true, Edition::FIRST, true),
        (true, true, Edition::FIRST, true),
        (true, false, Edition::FIRST, false),
        (false, false, Edition::NEWEST, false),
    ] {
        let mut files =
            vec![("data", "eval_scorers.json", 2), ("data", "eval_options_0.8.json", 9)];
        files.extend(lacks_base.then_some(NO_BASE));
        let (mut fleet, stored) = with_training(&files);
        let id = fleet.submit(submitted(&stored));
        fleet.settle();
        fleet.start(id);
        let artifact = artifact(ArtifactKind::Report, 4);
        let report = Report::Finished { artifact, summary: Box::default() };
        fleet.report(id, 1, "one", report).reply.unwrap();

        let eval = *submitted(&stored).evaluation().unwrap();
        let mut new = evaluation(&[("data", "eval_options.json", 9)]);
        new["work"] = json!(Work::Eval(EvalSpec { no_base, defaults_edition, ..eval }));
        let start = start_of(&mut fleet, &new);
        assert_eq!(matches!(start, StageStart::Reuse { .. }), is_reused, "{lacks_base} {no_base}");
    }
}
