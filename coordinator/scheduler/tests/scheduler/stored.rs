//! Entries and snapshots as version 0.8.0 wrote them.

use fleetune_scheduler::state::kept_tags::KeptTags;
use fleetune_scheduler::state::stored::read_entry;
use fleetune_scheduler::state::{Command, Effect, Refusal, Reply, State};
use serde_json::{Value, json};

use crate::scenario::{Fleet, name};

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
