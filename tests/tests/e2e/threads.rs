//! Commands that compute start as many threads as they may use cores.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use std::{fs, thread};

const PROGRAM: &str = env!("CARGO_BIN_EXE_fleetune-under-test");
const THREADS: &str = "RAYON_NUM_THREADS";

/// Starts `chat`, which waits for input. Returns the thread count of the process that computes.
fn thread_count(given: Option<&str>) -> Option<String> {
    let model = concat!(env!("CARGO_MANIFEST_DIR"), "/../cli/assets/demo/model");
    let mut chat = Command::new(PROGRAM)
        .args(["chat", "--model", model])
        .env_remove(THREADS)
        .envs(given.map(|count| (THREADS, count)))
        .stdin(Stdio::piped())
        .spawn()
        .unwrap();
    let marker = format!("FLEETUNE_CONFINED_BY={}\0", chat.id());
    let start = Instant::now();
    let environment = loop {
        let processes = fs::read_dir("/proc").unwrap().flatten();
        let mut all = processes.filter_map(|it| fs::read_to_string(it.path().join("environ")).ok());
        if let Some(environment) = all.find(|text| text.contains(&marker)) {
            break environment;
        }
        assert!(start.elapsed() < Duration::from_secs(60), "no child process was started");
        thread::sleep(Duration::from_millis(20));
    };
    assert!(chat.wait().unwrap().success());
    let prefix = format!("{THREADS}=");
    environment.split('\0').find_map(|line| line.strip_prefix(&prefix)).map(str::to_owned)
}

#[test]
fn thread_count_is_that_of_the_allowed_cores_unless_it_is_given() {
    assert_eq!(thread_count(None), Some(thread::available_parallelism().unwrap().to_string()));
    assert_eq!(thread_count(Some("7")), Some("7".into()));
}
