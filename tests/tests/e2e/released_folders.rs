//! Data folders that the coordinators of earlier releases wrote.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use fleetune_proto::members::MemberRole;
use fleetune_tests::{Process, Sandbox, TIMEOUT, fixture, reserved_address, wait_until};
use serde_json::Value;

use crate::PROGRAM;

/// Stops the sandbox's coordinator and gives it the folder of a release.
fn unpack(sandbox: &Sandbox, release: &str) -> PathBuf {
    sandbox.kill_coordinator();
    let folder = sandbox.folder().join("coordinator");
    fs::remove_dir_all(&folder).unwrap();
    let archive =
        File::open(fixture("releases").join(release).join("coordinator.tar.zst")).unwrap();
    tar::Archive::new(zstd::Decoder::new(archive).unwrap()).unpack(sandbox.folder()).unwrap();
    folder
}

/// Checks every job against what the release showed, and returns the jobs that have a result.
fn assert_all_jobs(sandbox: &Sandbox, release: &str) -> Vec<Value> {
    let text = fs::read_to_string(fixture("releases").join(release).join("jobs.jsonl")).unwrap();
    let mut stored: Vec<Value> =
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let jobs = sandbox.json(&["jobs", "--all"]).unwrap();
    let jobs = jobs.as_array().unwrap();
    assert_eq!(jobs.len(), stored.len());
    for (job, then) in jobs.iter().rev().zip(&stored) {
        assert_eq!((&job["id"], &job["name"]), (&then["id"], &then["name"]));
        // A half-trained job returns to the queue when its agent's lease ends.
        assert!(then["phase"].is_null() || job["phase"] == then["phase"], "{job}");
    }
    stored.retain(|job| job["file"].is_string());
    stored
}

fn assert_opens_whole(release: &str, format: u32) -> Sandbox {
    let sandbox = Sandbox::new(PROGRAM);
    let folder = unpack(&sandbox, release);
    for _ in 0..2 {
        sandbox.kill_coordinator();
        sandbox.start_coordinator();
        for job in assert_all_jobs(&sandbox, release) {
            let id = job["id"].to_string();
            sandbox.json(&["adapters", "pull", &id, "--out", &id]).unwrap();
            let bytes = fs::read(sandbox.folder().join(&id).join(job["file"].as_str().unwrap()));
            assert_eq!(blake3::hash(&bytes.unwrap()).to_hex().as_str(), job["blake3"], "{job}");
            let record = folder.join(format!("jobs/{id}.result.json"));
            wait_until("the result's file", || record.exists());
        }
    }
    assert_eq!(databases(&folder), ["raft".into(), format!("raft.format-{format}")]);
    assert!(folder.join("cluster.json").exists() && !folder.join("set-aside").exists());
    assert_eq!(fs::metadata(&folder).unwrap().permissions().mode() & 0o777, 0o700);
    for result in sandbox.json(&["adapters"]).unwrap().as_array().unwrap() {
        if result["artifact"]["kind"] == "adapter" {
            let card = sandbox.json(&["adapters", "card", &result["job"].to_string()]).unwrap();
            assert!(card["card"].as_str().unwrap().contains("## Recipe"), "{card}");
        }
    }
    sandbox
}

fn databases(folder: &Path) -> Vec<String> {
    let names =
        fs::read_dir(folder).unwrap().map(|it| it.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<_> = names.filter(|name| name.starts_with("raft")).collect();
    names.sort();
    names
}

#[test]
#[ignore = "slow"]
fn folder_of_7ebb097_opens_whole_and_its_jobs_finish() {
    let mut sandbox = assert_opens_whole("7ebb097", 1);
    let sweep = sandbox.json(&["sweep", "show", "grid"]).unwrap();
    assert_eq!((&sweep["phase"], &sweep["best"]), (&"ended".into(), &8.into()));
    let refusal = sandbox.cli(&["sweep", "pause", "grid"]).stderr;
    assert!(String::from_utf8_lossy(&refusal).contains("`fleetune job cancel 7-8`"));

    // The half-trained job would otherwise wait a minute for its agent.
    for agent in ["desk", "rack"] {
        assert!(sandbox.cli(&["agent", "remove", agent]).status.success());
    }
    let gpu = ["--vram", "2GiB", "--gpu-name", "RTX 3080", "--label", "desk", "--label", "rack"];
    sandbox.start_agent_with("new", &gpu, &[]);
    // The losses are those with which the release ended the queued and the half-trained job.
    for (id, loss) in [(4, 6.200_739), (9, 6.982_979)] {
        let job = sandbox.wait_job(id);
        assert_eq!(job["phase"], "succeeded", "{job}");
        assert!((job["latest"]["loss"].as_f64().unwrap() - loss).abs() < 2e-3, "{job}");
    }
}

#[test]
fn folder_of_1ada988_opens_whole() {
    let sandbox = assert_opens_whole("1ada988", 2);
    assert_eq!(sandbox.json(&["sweep", "show", "grid"]).unwrap()["best"], 15);
    assert_eq!(sandbox.json(&["sweep", "show", "asha"]).unwrap()["phase"], "running");
    assert_eq!(sandbox.json(&["pipeline", "show", "short"]).unwrap()["phase"], "succeeded");
}

#[test]
#[ignore = "slow"]
fn coordinators_join_the_fleet_of_a_release_and_outlive_its_first_one() {
    std::thread::scope(|scope| {
        for release in ["7ebb097", "1ada988"] {
            scope.spawn(|| join_and_outlive(release));
        }
    });
}

fn join_and_outlive(release: &str) {
    let sandbox = Sandbox::new(PROGRAM);
    let first = unpack(&sandbox, release);
    sandbox.start_coordinator();
    let stored = assert_all_jobs(&sandbox, release);
    let addresses = [reserved_address(), reserved_address()];
    let _others = addresses.each_ref().map(|address| {
        let folder = sandbox.folder().join(address);
        let (data, join) = (folder.to_str().unwrap(), sandbox.url());
        let args = ["coordinator", "--listen", address, "--data-dir", data, "--join", &join];
        Process::start(PROGRAM.as_ref(), &args, sandbox.folder().join(format!("{address}.log")))
    });
    wait_until("two followers", || {
        let view = sandbox.ask(async |client| client.members().await);
        view.members.iter().filter(|it| it.role == MemberRole::Follower).count() == 2
    });
    let view = sandbox.json(&["coordinator", "members"]).unwrap();
    let members = view["members"].as_array().unwrap();
    assert_eq!(members.iter().filter(|it| it["role"] == "follower").count(), 2, "{view:#}");
    sandbox.kill_coordinator();
    fs::remove_dir_all(first).unwrap();
    for (job, address) in stored.iter().zip(addresses.iter().cycle()) {
        let id = job["id"].to_string();
        let pulled =
            sandbox.cli(&["adapters", "pull", &id, "--out", &id, "--coordinator", address]);
        assert!(pulled.status.success(), "{}", String::from_utf8_lossy(&pulled.stderr));
        let bytes = fs::read(sandbox.folder().join(&id).join(job["file"].as_str().unwrap()));
        assert_eq!(blake3::hash(&bytes.unwrap()).to_hex().as_str(), job["blake3"], "{job}");
    }
}

#[test]
#[ignore = "slow"]
fn a_kill_during_the_migration_loses_nothing() {
    let sandbox = Sandbox::new(PROGRAM);
    for delay_ms in [0, 2, 5, 10, 20, 40] {
        let folder = unpack(&sandbox, "7ebb097");
        let args =
            ["coordinator", "--listen", "127.0.0.1:0", "--data-dir", folder.to_str().unwrap()];
        let mut process =
            Process::start(PROGRAM.as_ref(), &args, sandbox.folder().join("killed.log"));
        let begun = std::time::Instant::now();
        while databases(&folder).len() == 1 {
            assert!(begun.elapsed() < TIMEOUT, "no migration begins");
            std::thread::sleep(Duration::from_micros(200));
        }
        std::thread::sleep(Duration::from_millis(delay_ms));
        process.kill_9();
        sandbox.start_coordinator();
        assert_all_jobs(&sandbox, "7ebb097");
        assert_eq!(databases(&folder), ["raft", "raft.format-1"]);
    }
}

#[test]
#[ignore = "slow"]
fn a_migration_continues_after_each_of_its_renames() {
    let sandbox = Sandbox::new(PROGRAM);
    let folder = unpack(&sandbox, "7ebb097");
    sandbox.start_coordinator();
    let after_first = [("raft", "raft.migrated"), ("raft.format-1", "raft")];
    for renames in [&after_first[..], &after_first[..1]] {
        sandbox.kill_coordinator();
        for (from, to) in renames {
            fs::rename(folder.join(from), folder.join(to)).unwrap();
        }
        sandbox.start_coordinator();
        assert_all_jobs(&sandbox, "7ebb097");
        assert_eq!(databases(&folder), ["raft", "raft.format-1"]);
    }
}
