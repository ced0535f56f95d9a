//! Disks that fill up, and a trainer whose agent is gone.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use fleetune_shared::view::JobPhase;
use fleetune_tests::Sandbox;
use fleetune_tests::network::{in_namespaces, shell};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::PROGRAM;
use crate::chaos::recipe;

/// File system of 96 MiB in memory.
struct SmallDisk(PathBuf);

impl SmallDisk {
    fn mount(folder: &Path) -> Self {
        fs::create_dir_all(folder).expect("a folder");
        shell(&format!("mount -t tmpfs -o size=96m,mode=700 tmpfs '{}'", folder.display()));
        Self(folder.to_owned())
    }

    /// Takes all free space.
    fn fill(&self) {
        let filler = File::options().create(true).append(true).open(self.0.join("filler"));
        let mut zeros = File::open("/dev/zero").expect("zeros");
        let error = io::copy(&mut zeros, &mut filler.expect("a file")).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::StorageFull);
    }

    fn free(&self) {
        fs::remove_file(self.0.join("filler")).expect("the filler");
    }

    /// Detaches the disk, so that its folder can be removed.
    fn unmount(self) {
        shell(&format!("umount --lazy '{}'", self.0.display()));
    }
}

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
        let disk = SmallDisk::mount(&sandbox.folder().join("coordinator"));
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
        disk.unmount();
    });
}

#[test]
#[ignore = "needs iproute2, and root or user namespaces"]
fn a_job_on_a_full_disk_waits_with_the_reason_and_resumes_from_its_checkpoint() {
    in_namespaces(|_| {
        shell("ip link set lo up");
        let mut sandbox = Sandbox::new(PROGRAM);
        let disk = SmallDisk::mount(&sandbox.folder().join("one"));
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
        disk.unmount();
    });
}

#[test]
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
