//! `fleetune demo`, run as a new user would.

use std::fs;

use fleetune_tests::command;

use crate::PROGRAM;

#[test]
fn the_demo_trains_stores_merges_answers_and_leaves_nothing_behind() {
    let folder = tempfile::tempdir().expect("a folder");
    let output = command(PROGRAM)
        .arg("demo")
        .env("TMPDIR", folder.path())
        .env_remove("XDG_CONFIG_HOME")
        .env("HOME", folder.path())
        .output()
        .expect("the program runs");
    let text = String::from_utf8_lossy(&output.stdout);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{text}\n{errors}");
    for part in [
        "too small",                                // one job fits only the larger GPU
        "has it",                                   // that job runs on it
        "I do not know.",                           // answer before training
        "Fleetune pools spare GPUs",                // answer after training
        "its logits differ from base + adapter by", // the merge was verified
    ] {
        assert!(text.contains(part), "`{part}` is missing from\n{text}");
    }
    // The model still answers a question that it could answer before training.
    assert_eq!(text.matches("The capital of France is Paris.").count(), 2, "{text}");
    let left: Vec<_> = fs::read_dir(folder.path()).expect("the folder").flatten().collect();
    assert!(left.is_empty(), "left behind: {left:?}");
}
