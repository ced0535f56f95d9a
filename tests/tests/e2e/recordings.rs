//! Recordings of what releases send, and the rule by which later versions may differ from them.
//!
//! The coordinator's tests include this file too.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;

/// Returns the file `name` of each release that has one.
pub(crate) fn recordings(name: &str) -> Vec<PathBuf> {
    let releases = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/fixtures/releases");
    let files = fs::read_dir(releases).unwrap().map(|entry| entry.unwrap().path().join(name));
    files.filter(|file| file.is_file()).collect()
}

/// Returns a line for each difference, and so nothing if `found` is equal but for added keys.
pub(crate) fn differences(place: &str, expected: &Value, found: &Value) -> String {
    match (expected, found) {
        (Value::Object(expected), Value::Object(found)) => expected
            .iter()
            .map(|(key, value)| match found.get(key) {
                Some(found) => differences(&format!("{place}.{key}"), value, found),
                None => format!("{place}.{key} is missing\n"),
            })
            .collect(),
        (Value::Array(expected), Value::Array(found)) if expected.len() == found.len() => {
            let of_item =
                |at: usize| differences(&format!("{place}[{at}]"), &expected[at], &found[at]);
            (0..found.len()).map(of_item).collect()
        }
        _ if expected == found => String::new(),
        _ => format!("{place} is {found}, expected {expected}\n"),
    }
}
