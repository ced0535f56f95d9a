//! Snapshots and log entries that an earlier version wrote.
//!
//! A renamed field needs `#[serde(alias)]`. Without it, an optional field silently gets its default.

use fleetune_scheduler::state::{Command, State};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Number, Value};

/// Returns all numbers at any depth. Strings are left out, because names of variants may change.
fn numbers(value: &Value) -> Vec<&Number> {
    match value {
        Value::Number(number) => vec![number],
        Value::Array(items) => items.iter().flat_map(numbers).collect(),
        Value::Object(fields) => fields.values().flat_map(numbers).collect(),
        _ => Vec::new(),
    }
}

/// Reads `text` as a `T`, writes it again, and checks that every number is still there.
fn assert_nothing_lost<T: DeserializeOwned + Serialize>(text: &str) {
    let rewritten = serde_json::to_value(serde_json::from_str::<T>(text).unwrap()).unwrap();
    let mut remaining = numbers(&rewritten);
    for number in numbers(&serde_json::from_str(text).unwrap()) {
        let index = remaining.iter().position(|kept| *kept == number);
        remaining.swap_remove(index.unwrap_or_else(|| panic!("{number} was lost")));
    }
}

#[test]
fn snapshot_of_an_earlier_version_keeps_its_values() {
    assert_nothing_lost::<State>(include_str!("../../tests/fixtures/log-format-2/snapshot.json"));
}

#[test]
fn commands_of_an_earlier_version_keep_their_values() {
    for line in include_str!("../../tests/fixtures/log-format-2/commands.jsonl").lines() {
        assert_nothing_lost::<Command>(line);
    }
}
