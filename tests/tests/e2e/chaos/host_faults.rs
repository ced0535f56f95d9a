//! Disks that fill up, and a trainer whose agent is gone.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use fleetune_shared::view::JobPhase;
use fleetune_tests::network::{in_namespaces, shell};
use fleetune_tests::{Process, Sandbox, reserved_address, wait_until};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::PROGRAM;
use crate::chaos::disk::SmallDisk;
use crate::chaos::recipe;
use crate::serving::{Api, read};
use crate::small_model::small_model;

/// Submits a job that never ends, with a checkpoint every few steps.
fn submit_endless(sandbox: &Sandbox) -> u64 {
    let path = recipe(sandbox.folder());
    let text = fs::read_to_string(&path).expect("the recipe");
    let text = text.replace("max_steps: 40", "max_steps: 1000000").replace("size: 4", "size: 1");
    fs::write(&path, text).expect("a recipe");
    sandbox.submit(&path)
}

#[test]
#[ignore = "needs iproute2, and root or user namespaces"]
fn a_coordinator_with_a_full_disk_is_read_only_until_there_is_space() {
    in_namespaces(|_| {
        shell("ip link set lo up");
        let sandbox = Sandbox::new(PROGRAM);
        sandbox.kill_coordinator();
        let disk = SmallDisk::mount(&sandbox.folder().join("coordinator"), 96);
        sandbox.start_coordinator();
        let recipe = recipe(sandbox.folder());
        let before = sandbox.submit(&recipe);
        let ids = || -> Vec<u64> {
            let jobs = sandbox.json(&["jobs", "--all"]).expect("the jobs can be read");
            jobs.as_array().expect("a list").iter().filter_map(|it| it["id"].as_u64()).collect()
        };

        disk.fill();
        let refused = sandbox.cli(&["submit", &recipe.display().to_string()]);
        let message = String::from_utf8_lossy(&refused.stderr);
        assert!(!refused.status.success() && message.contains("disk has only"), "{message}");
        assert_eq!(ids(), [before]);

        disk.free();
        let after = sandbox.submit(&recipe);
        sandbox.kill_coordinator();
        sandbox.start_coordinator();
        assert_eq!(ids(), [after, before]);
    });
}

#[test]
#[ignore = "needs iproute2, and root or user namespaces"]
fn uploads_over_http_keep_to_the_limit_of_a_user_and_leave_space_on_the_disk() {
    in_namespaces(|_| {
        shell("ip link set lo up");
        let sandbox = Sandbox::new(PROGRAM);
        sandbox.kill_coordinator();
        let disk = SmallDisk::mount(&sandbox.folder().join("coordinator"), 160);
        sandbox.start_coordinator();
        let model = small_model().display().to_string();
        sandbox.json(&["model", "register", &model, "m"]).expect("a version");
        let created = sandbox.json(&["token", "create", "--user", "ann", "--role", "submitter"]);
        let created = created.expect("a token");
        let token = created["token"].as_str().expect("a text");
        let api = Api::new(format!("{}/api", sandbox.url()), token);
        let assert_refused = |number: usize, why: &str| {
            let rows = format!("{number:02}").repeat(1_000_000);
            let (_, reply) =
                read(api.upload("/registry/m/evaluations?versions=1&file=t.jsonl", &rows));
            assert!(reply.to_string().contains(why), "upload {number}: {reply}");
        };

        // A quarter of the disk holds 20 of these files.
        for number in 0..20 {
            assert_refused(number, "t.jsonl: line 1");
        }
        assert_refused(20, "that no job needs");
        disk.shrink();
        assert_refused(21, "disk has only");
    });
}

#[test]
#[ignore = "needs iproute2, and root or user namespaces"]
fn a_job_on_a_full_disk_waits_with_the_reason_and_resumes_from_its_checkpoint() {
    in_namespaces(|_| {
        shell("ip link set lo up");
        let mut sandbox = Sandbox::new(PROGRAM);
        let disk = SmallDisk::mount(&sandbox.folder().join("one"), 96);
        sandbox.start_agent("one", "1GiB");
        let job = submit_endless(&sandbox);
        sandbox.wait_checkpoint(job);

        sandbox.job_when(job, "to wait", |job| {
            // The trainer frees space when it removes an old checkpoint.
            disk.fill();
            job.phase == JobPhase::Queued
        });
        let waiting = sandbox.show(job);
        let reason = waiting["failure"]["message"].as_str().expect("a reason");
        assert!(reason.contains("No space left on device"), "{waiting:#}");
        let step = waiting["checkpoint_step"].as_u64().expect("the checkpoint is kept");

        disk.free();
        sandbox.job_when(job, "to save again", |job| job.checkpoint_step > Some(step));
        let log = sandbox.cli(&["job", "logs", &job.to_string()]).stdout;
        let log = String::from_utf8_lossy(&log);
        assert!(log.contains(&format!("resuming from the checkpoint of step {step} ")), "{log}");
    });
}

#[test]
#[ignore = "slow"]
fn a_restarted_agent_never_has_two_trainers_for_a_job() {
    let mut sandbox = Sandbox::new(PROGRAM);
    sandbox.start_agent("one", "1GiB");
    let job = submit_endless(&sandbox);
    let runs = |sandbox: &Sandbox, attempt| {
        sandbox.job_when(job, "to run", |job| {
            job.phase == JobPhase::Running && job.attempt.0 == attempt
        });
        sandbox.trainers()
    };
    let old = runs(&sandbox, 1);
    // A stopped trainer cannot notice by itself that its agent is gone.
    kill(Pid::from_raw(old[0]), Signal::SIGSTOP).expect("the trainer runs");
    sandbox.kill_agent("one");
    sandbox.start_agent("one", "1GiB");
    let new = runs(&sandbox, 2);
    assert!(new.len() == 1 && new != old, "{old:?}, then {new:?}");
}

#[test]
#[ignore = "needs iproute2, and root or user namespaces"]
fn a_leader_that_is_short_of_disk_hands_over_and_is_no_spare() {
    in_namespaces(|_| {
        shell("ip link set lo up");
        let sandbox = Sandbox::new(PROGRAM);
        sandbox.kill_coordinator();
        let (folder, url) = (sandbox.folder(), sandbox.url());
        let _disk = SmallDisk::mount(&folder.join("coordinator"), 96);
        sandbox.start_coordinator();
        let mut others = ["two", "three"].map(|name| {
            let (data, listen) = (folder.join(name).display().to_string(), reserved_address());
            let args = ["coordinator", "--data-dir", &data, "--listen", &listen, "--join", &url];
            let log = folder.join(format!("{name}.log"));
            (Process::start(Path::new(PROGRAM), &args, log), listen)
        });
        let health = || sandbox.ask(async |client| client.health().await);
        wait_until("a spare", || health().view.failures_tolerated() == Some(1));

        let filler = File::create(folder.join("coordinator/filler")).expect("a file");
        let free = health().members().filter_map(|(_, it)| it.disk_bytes_free).min();
        let mut zeros = io::Read::take(io::repeat(0), free.expect("a disk") - (40 << 20));
        io::copy(&mut zeros, &mut &filler).expect("space");
        let recipe = recipe(folder);
        let _ = sandbox.submit(&recipe);
        let view = health().view;
        let leader = view.leader().expect("a leader");
        assert!(leader.address != url && view.failures_tolerated() == Some(0), "{view:#?}");

        let spare = others.iter_mut().find(|(_, listen)| *listen != leader.name());
        spare.expect("a follower").0.kill_9();
        wait_until("too few disks", || health().is_out_of_space());
        let refused = sandbox.cli(&["submit", &recipe.display().to_string()]);
        let message = String::from_utf8_lossy(&refused.stderr);
        let cause = format!("{}: its disk has only", url.trim_start_matches("http://"));
        assert!(!refused.status.success() && message.contains(&cause), "{message}");
    });
}
