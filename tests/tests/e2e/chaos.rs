//! Kills the coordinator, the agent or the trainer at random steps of short jobs.
//!
//! Each job must finish with one result that is identical to that of an uninterrupted run. No
//! acknowledged job may be lost. `FLEETUNE_CHAOS_RUNS` is the number of times that each process is
//! killed (2 by default). `FLEETUNE_CHAOS_SEED` repeats a sequence of steps.

mod coordinators;
mod disk;
mod failover;
mod host_faults;
mod loops;
mod machine;
mod rounds;
mod slow_agent;
mod workers;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use fleetune_tests::{FrozenTrainer, Process, Sandbox, demo_asset, wait_for, wait_until};
use serde_json::Value;

use crate::PROGRAM;
use crate::small_model::small_model;

/// Steps between two checkpoints.
const SAVE_STEPS: u64 = 4;

fn runs() -> u64 {
    std::env::var("FLEETUNE_CHAOS_RUNS").ok().and_then(|text| text.parse().ok()).unwrap_or(2)
}

/// Random times and steps at which a process is killed. Prints its seed.
struct Moments(u64);

impl Moments {
    fn new() -> Self {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let drawn = u64::from(now.subsec_nanos()) | 1;
        let seed = std::env::var("FLEETUNE_CHAOS_SEED").ok().and_then(|s| s.parse().ok());
        let seed = seed.unwrap_or(drawn);
        eprintln!("FLEETUNE_CHAOS_SEED={seed}");
        Self(seed)
    }

    /// Returns the next time, from 0 to `ms_max` milliseconds.
    fn next(&mut self, ms_max: u64) -> Duration {
        Duration::from_millis(self.below(ms_max))
    }

    /// Returns the next number below `end` (xorshift64).
    fn below(&mut self, end: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % end
    }
}

/// Writes the recipe of a short job with a checkpoint every few steps.
fn recipe(folder: &Path) -> PathBuf {
    let path = folder.join("short.yaml");
    let text = format!(
        "name: short\nmodel_name_or_path: {}\ndataset_name: {}\nr: 4\nmax_steps: 40\nsave_steps: {SAVE_STEPS}\n\
         max_length: 64\nper_device_train_batch_size: 4\nlearning_rate: 3e-3\n",
        small_model().display(),
        demo_asset("data.jsonl").display()
    );
    fs::write(&path, text).expect("a recipe");
    path
}

/// Returns the hash of the adapter's weights, which identifies the result.
fn result(job: &Value) -> String {
    let files = job["artifact"]["files"].as_array().expect("a published artifact");
    let weights = files.iter().find(|f| f["name"] == "adapter_model.safetensors");
    weights.expect("the adapter's weights")["blob"].as_str().expect("a hash").to_owned()
}

fn succeeded(sandbox: &Sandbox, job: u64) -> Value {
    let job = sandbox.wait_job(job);
    assert_eq!(job["phase"], "succeeded", "{job:#}");
    job
}

/// Submits a job `runs()` times, and calls `strike` while its trainer is frozen at a random step.
/// Each job must take `attempts` attempts, and have the result of an uninterrupted run.
fn history(attempts: u64, strike: impl Fn(&mut Sandbox, &FrozenTrainer)) {
    let mut moments = Moments::new();
    let mut sandbox = Sandbox::new(PROGRAM);
    sandbox.start_agent("one", "1GiB");
    let recipe = recipe(sandbox.folder());
    let peace = result(&succeeded(&sandbox, sandbox.submit(&recipe)));
    for _ in 0..runs() {
        let id = sandbox.submit(&recipe);
        let trainer = sandbox.freeze(id, SAVE_STEPS + 1 + moments.below(3 * SAVE_STEPS));
        assert_eq!(sandbox.show(id)["phase"], "running");
        strike(&mut sandbox, &trainer);
        let job = succeeded(&sandbox, id);
        assert_eq!(job["attempt"], attempts, "{job:#}");
        let log = String::from_utf8(sandbox.cli(&["job", "logs", &id.to_string()]).stdout).unwrap();
        let resumed = log.matches("resuming from the checkpoint").count();
        assert_eq!(resumed as u64, attempts - 1, "{log}");
        assert_eq!(result(&job), peace, "the result differs from that of an uninterrupted run");
    }
    let all = sandbox.json(&["jobs", "--all"]).expect("the jobs");
    let jobs = all.as_array().expect("a list");
    assert_eq!(jobs.len() as u64, runs() + 1, "each submission is one job");
    wait_until("trainers to be gone", || sandbox.trainers().is_empty());
}

#[test]
#[ignore = "slow"]
fn a_killed_trainer_costs_nothing_but_time() {
    history(2, |sandbox, _| assert!(sandbox.kill_trainer()));
}

#[test]
#[ignore = "slow"]
fn a_killed_agent_costs_nothing_but_time() {
    history(2, |sandbox, _| {
        sandbox.kill_agent("one");
        sandbox.start_agent("one", "1GiB");
    });
}

/// Covers the times between steps too: assignment, downloads and the upload of the result.
#[test]
#[ignore = "slow"]
fn a_kill_at_any_time_leaves_the_result_unchanged() {
    let mut moments = Moments::new();
    let mut sandbox = Sandbox::new(PROGRAM);
    sandbox.start_agent("one", "1GiB");
    let recipe = recipe(sandbox.folder());
    let (first, begun) = (sandbox.submit(&recipe), Instant::now());
    let peace = result(&succeeded(&sandbox, first));
    let job_ms = begun.elapsed().as_millis() as u64 + 1;
    for run in 0..runs() {
        let id = sandbox.submit(&recipe);
        thread::sleep(moments.next(job_ms));
        if run % 2 == 0 {
            sandbox.kill_agent("one");
            sandbox.start_agent("one", "1GiB");
        } else {
            sandbox.kill_coordinator();
            sandbox.start_coordinator();
        }
        assert_eq!(result(&succeeded(&sandbox, id)), peace);
    }
}

#[test]
fn a_closed_terminal_ends_an_agent_after_a_checkpoint() {
    let sandbox = Sandbox::new(PROGRAM);
    let (url, data) = (sandbox.url(), sandbox.folder().join("one").display().to_string());
    let gpu = ["--device", "cpu", "--vram", "1GiB", "--gpu-name", "Test GPU", "--data-dir", &data];
    let args = [&["agent", "--join", &url, "--name", "one"], &gpu[..]].concat();
    let mut agent = Process::start_without_terminal(Path::new(PROGRAM), &args);
    let path = recipe(sandbox.folder());
    let endless = fs::read_to_string(&path).expect("the recipe").replace(": 40\n", ": 1000000\n");
    fs::write(&path, endless.replace(&format!("save_steps: {SAVE_STEPS}"), "save_steps: 0"))
        .expect("a recipe");
    let job = sandbox.submit(&path);
    sandbox.job_when(job, "to do a step", |job| job.latest.is_some());
    assert!(agent.hang_up().success());
    assert!(sandbox.show(job)["checkpoint_step"].is_u64());
}

#[test]
#[ignore = "slow"]
fn a_killed_coordinator_costs_nothing_but_time() {
    history(1, |sandbox, trainer| {
        sandbox.kill_coordinator();
        assert_eq!(sandbox.trainers().len(), 1, "the job outlives its coordinator");
        trainer.thaw();
        sandbox.start_coordinator();
    });
}

/// Submits a recipe. A command that has never reached its coordinator gives up within a second,
/// which a restart may exceed, so the user repeats it.
fn submit_across_restart(sandbox: &Sandbox, recipe: &Path) -> u64 {
    wait_for("the coordinator", || {
        let output = sandbox.cli(&["--output", "json", "submit", &recipe.display().to_string()]);
        let reply: Value = serde_json::from_slice(&output.stdout).expect("JSON");
        assert!(reply["id"].is_u64() || reply["error"]["code"] == "unavailable", "{reply}");
        reply["id"].as_u64()
    })
}

#[test]
#[ignore = "slow"]
fn acknowledged_jobs_survive_and_retries_are_idempotent() {
    const USERS: usize = 2;
    const SUBMISSIONS: u64 = 6;
    let mut moments = Moments::new();
    let sandbox = Sandbox::new(PROGRAM);
    let recipe = recipe(sandbox.folder());
    let mut acknowledged: Vec<u64> = Vec::new();
    for _ in 0..runs() {
        let (sender, replies) = mpsc::channel();
        thread::scope(|scope| {
            for sender in vec![sender; USERS] {
                // The client retries an interrupted submission with the same request id.
                let ids = (0..SUBMISSIONS).map(|_| submit_across_restart(&sandbox, &recipe));
                scope.spawn(move || ids.for_each(|id| sender.send(id).expect("the test waits")));
            }
            acknowledged.extend(replies.iter().take(1 + moments.below(SUBMISSIONS - 1) as usize));
            sandbox.kill_coordinator();
            sandbox.start_coordinator();
            acknowledged.extend(&replies);
        });
        let jobs = sandbox.json(&["jobs", "--all"]).expect("the jobs");
        let ids = jobs.as_array().expect("a list").iter().map(|j| j["id"].as_u64().expect("an id"));
        let (mut there, mut expected): (Vec<_>, _) = (ids.collect(), acknowledged.clone());
        there.sort_unstable();
        expected.sort_unstable();
        assert_eq!(there, expected, "each submission is there, once");
    }
    eprintln!("{} jobs were acknowledged and are there", acknowledged.len());
}
