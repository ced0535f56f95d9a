//! Commands that meet backups, old disk copies and wrong clocks.

use std::fs;

use fleetune_tests::{Process, Sandbox, command_at_home, reserved_address};
use serde_json::Value;
use tempfile::TempDir;

use crate::PROGRAM;

const DEMO: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../cli/assets/demo");

#[test]
#[ignore = "slow"]
fn a_backup_is_verified_tried_and_compared_with_a_survivor() {
    let (home, real, copy) = (TempDir::new().unwrap(), reserved_address(), reserved_address());
    let path = |name: &str| home.path().join(name);
    let command = |line: &str| {
        let mut command = command_at_home(PROGRAM, home.path());
        command.args(line.split(' ')).env("FLEETUNE_COORDINATOR", &real);
        command
    };
    let start = |folder: &str, address: &str, log| {
        let line = format!("coordinator --data-dir {folder} --listen {address}");
        Process::spawn(&mut command(&line), path(log)).ready()
    };
    let json = |line: &str| {
        let output = command(line).env("FLEETUNE_OUTPUT", "json").output().unwrap();
        assert!(output.status.success(), "{output:?}");
        serde_json::from_slice::<Value>(&output.stdout).unwrap()
    };
    let says = |line: &str, status, words: &str| {
        let output = command(line).output().unwrap();
        let text = format!("{output:?}");
        assert!(output.status.code() == Some(status) && text.contains(words), "{line}: {text}");
    };

    let mut coordinator = start("data", &real, "first.log");
    json("coordinator backup older");
    coordinator.kill_9();
    let copied =
        std::process::Command::new("cp").arg("-a").args(["data", "survivor"].map(path)).status();
    assert!(copied.unwrap().success());
    let mut coordinator = start("data", &real, "second.log");
    let recipe = format!(
        "model_name_or_path: {DEMO}/model\ndataset_name: {DEMO}/data.jsonl\nmax_length: 64\n"
    );
    fs::write(path("recipe.yaml"), recipe).unwrap();
    says("submit recipe.yaml", 0, "");
    json("coordinator backup newer");
    assert_eq!(json("coordinator verify newer")["jobs"], 1);

    says("coordinator restore newer --data-dir copy --isolated", 0, "--listen 127.0.0.1");
    let _copy = start("copy", &copy, "copy.log");
    says(&format!("job cancel 1 --coordinator {copy}"), 0, "cancelled");
    says("job show 1", 0, "queued");
    says(&format!("submit recipe.yaml --coordinator {copy}"), 0, "no job runs here");
    says(&format!("coordinator backup newer --coordinator {copy}"), 1, "another fleet");
    coordinator.kill_9();

    let recover = "coordinator recover --data-dir survivor --next-job 50 --backup";
    says(&format!("{recover} newer"), 1, "among them job 1;");
    assert_eq!(json(&format!("{recover} older"))["next_job"], 50);
    let _survivor = start("survivor", &real, "survivor.log");
    fs::write(path("survivor/set-aside/weights"), "lost").unwrap();
    says("doctor --strict --timeout 1m", 1, "set-aside");

    fs::create_dir(path("newer/restored.json.new")).unwrap();
    says("coordinator restore newer --data-dir unnoted", 0, "only the clock");
    let rows = fs::read(format!("{DEMO}/data.jsonl")).unwrap();
    let entries = |folder| fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let blob =
        entries(path("newer/blobs")).flat_map(entries).find(|it| fs::read(it).unwrap() == rows);
    fs::remove_file(blob.unwrap()).unwrap();
    says("coordinator verify newer", 1, "the backup lacks");
}

#[test]
#[ignore = "slow"]
fn a_command_cancels_no_job_that_has_the_number_of_a_lost_one() {
    let fleet = Sandbox::new(PROGRAM);
    let path = |name: &str| fleet.folder().join(name);
    let run = |user: &str, line: &str| {
        let mut command = command_at_home(PROGRAM, fleet.folder());
        command
            .env_remove("XDG_CONFIG_HOME")
            .env("HOME", path(user))
            .env("FLEETUNE_COORDINATOR", fleet.url());
        let output = command.args(line.split(' ')).output().unwrap();
        (output.status.success(), String::from_utf8_lossy(&output.stderr).contains("older copy"))
    };
    let recipe = format!("model_name_or_path: {DEMO}/model\ndataset_name: {DEMO}/data.jsonl");
    fs::write(path("recipe.yaml"), recipe).unwrap();
    fleet.kill_coordinator();
    let mut copy = std::process::Command::new("cp");
    assert!(copy.arg("-a").args(["coordinator", "old"].map(path)).status().unwrap().success());
    fleet.start_coordinator();
    assert_eq!(run("a", "submit recipe.yaml --skip-check"), (true, false));
    fleet.start_coordinator();
    assert_eq!(run("a", "job priority 1 2"), (true, false), "a restart loses nothing");

    fleet.kill_coordinator();
    fs::remove_dir_all(path("coordinator")).unwrap();
    fs::rename(path("old"), path("coordinator")).unwrap();
    fleet.start_coordinator();
    assert_eq!(run("b", "submit recipe.yaml --skip-check"), (true, false));
    assert_eq!(run("a", "job cancel 1"), (false, true));
    assert_eq!(fleet.show(1)["phase"], "queued");
    assert_eq!(run("a", "job cancel 1"), (true, false));
    assert!(path("coordinator/rolled-back").exists(), "`doctor` reports it");
    assert_eq!(run("b", "submit recipe.yaml --skip-check"), (true, false));
    assert_eq!(run("b", "job show 2"), (false, false), "the numbers have jumped");
}

#[test]
#[ignore = "needs faketime"]
fn a_command_with_a_wrong_clock_uses_the_true_age_of_a_job() {
    let fleet = Sandbox::new(PROGRAM);
    let recipe = fleet.folder().join("recipe.yaml");
    let keys = format!("model_name_or_path: {DEMO}/model\ndataset_name: {DEMO}/data.jsonl");
    fs::write(&recipe, keys).unwrap();
    assert_eq!(fleet.submit(&recipe), 1);
    let run = |line: &str| {
        let mut command = command_at_home("faketime", fleet.folder());
        command.env("FLEETUNE_COORDINATOR", fleet.url()).env("DONT_FAKE_MONOTONIC", "1");
        command.args(["-m", "-f", "+400d", PROGRAM]).args(line.split(' '));
        String::from_utf8(command.output().unwrap().stdout).unwrap()
    };
    let (jobs, doctor) = (run("jobs"), run("doctor"));
    assert!(jobs.contains("queued") && !jobs.contains("400d"), "{jobs}");
    assert!(doctor.contains("ahead of"), "{doctor}");
    run("job cancel 1");
    run("job remove --ended-before 30d");
    assert_eq!(fleet.show(1)["phase"], "cancelled");
}
