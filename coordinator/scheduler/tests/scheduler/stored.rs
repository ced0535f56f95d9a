//! Entries and snapshots as version 0.8.0 wrote them.

use fleetune_scheduler::pipeline::registration::registered_version;
use fleetune_scheduler::pipeline::view;
use fleetune_scheduler::state::kept_tags::KeptTags;
use fleetune_scheduler::state::stored::read_entry;
use fleetune_scheduler::state::{Command, Effect, Refusal, Reply, State};
use serde_json::{Value, json};

use crate::scenario::{Fleet, name, needs};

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
