//! Commands that compute start as many threads as they may use cores.

use std::process::Stdio;
use std::{fs, thread};

use fleetune_tests::{command, wait_for};

use crate::PROGRAM;

const THREADS: &str = "RAYON_NUM_THREADS";

/// Starts `chat`, which waits for input. Returns the thread count of the process that computes.
fn thread_count(given: Option<&str>) -> Option<String> {
    let model = concat!(env!("CARGO_MANIFEST_DIR"), "/../cli/assets/demo/model");
    let mut chat = command(PROGRAM)
        .args(["chat", model])
        .env_remove(THREADS)
        .envs(given.map(|count| (THREADS, count)))
        .stdin(Stdio::piped())
        .spawn()
        .unwrap();
    let marker = format!("FLEETUNE_CONFINED_BY={}\0", chat.id());
    let environment = wait_for("the child process", || {
        let processes = fs::read_dir("/proc").unwrap().flatten();
        let mut all = processes.filter_map(|it| fs::read_to_string(it.path().join("environ")).ok());
        all.find(|text| text.contains(&marker))
    });
    assert!(chat.wait().unwrap().success());
    let prefix = format!("{THREADS}=");
    environment.split('\0').find_map(|line| line.strip_prefix(&prefix)).map(str::to_owned)
}

#[test]
fn thread_count_is_that_of_the_allowed_cores_unless_it_is_given() {
    assert_eq!(thread_count(None), Some(thread::available_parallelism().unwrap().to_string()));
    assert_eq!(thread_count(Some("7")), Some("7".into()));
}
