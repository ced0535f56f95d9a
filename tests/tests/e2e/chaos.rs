//! Kills the coordinator, the agent or the trainer at random times during short jobs.
//!
//! Each job must finish with one result that is identical to that of an uninterrupted run. No
//! acknowledged job may be lost. `FLEETUNE_CHAOS_RUNS` is the number of times that each process is
//! killed (2 by default). `FLEETUNE_CHAOS_SEED` repeats a sequence of times.

mod coordinators;
mod failover;
mod host_faults;
mod machine;
mod rounds;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use fleetune_tests::{Process, Sandbox, demo_asset};
use serde_json::Value;

const PROGRAM: &str = env!("CARGO_BIN_EXE_fleetune-under-test");
const LIMIT: Duration = Duration::from_secs(120);

/// Limits the tests to one at a time, because each needs the whole machine to be fast.
static TURN: Mutex<()> = Mutex::new(());

fn runs() -> u64 {
    std::env::var("FLEETUNE_CHAOS_RUNS").ok().and_then(|text| text.parse().ok()).unwrap_or(2)
}

/// Random times at which a process is killed. Prints its seed.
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

    /// Returns the next time, from 0 to `ms_max` milliseconds (xorshift64).
    fn next(&mut self, ms_max: u64) -> Duration {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        Duration::from_millis(self.0 % ms_max)
    }
}

/// Writes the recipe of a job of a few seconds with a checkpoint every few steps.
fn recipe(folder: &Path) -> PathBuf {
    let path = folder.join("short.yaml");
    let text = format!(
        "name: short\nmodel_name_or_path: {}\ndataset_name: {}\nr: 4\nmax_steps: 60\nsave_steps: 7\n\
         max_length: 64\nper_device_train_batch_size: 4\nlearning_rate: 3e-3\n",
        demo_asset("model").display(),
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
    let job = sandbox.wait_job(job, LIMIT);
    assert_eq!(job["phase"], "succeeded", "{job:#}");
    job
}

/// Submits a job `runs()` times, and calls `strike` at a random time during each. Compares every
/// result with that of an uninterrupted run.
fn history(mut strike: impl FnMut(&mut Sandbox)) {
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    let mut moments = Moments::new();
    let mut sandbox = Sandbox::new(PROGRAM);
    sandbox.start_agent("one", "1GiB");
    let recipe = recipe(sandbox.folder());
    let peace = result(&succeeded(&sandbox, sandbox.submit(&recipe)));
    let mut resumed = 0;
    for run in 1..=runs() {
        let job = sandbox.submit(&recipe);
        thread::sleep(moments.next(2_500));
        strike(&mut sandbox);
        let job = succeeded(&sandbox, job);
        eprintln!("run {run}: job {} succeeded in attempt {}", job["id"], job["attempt"]);
        resumed += u64::from(job["attempt"].as_u64() > Some(1));
        assert_eq!(result(&job), peace, "the result differs from that of an uninterrupted run");
    }
    eprintln!("{} runs, {resumed} of them resumed in another attempt", runs());
    let all = sandbox.json(&["jobs", "--all"]).expect("the jobs");
    let jobs = all.as_array().expect("a list");
    assert_eq!(jobs.len() as u64, runs() + 1, "each submission is one job");
    sandbox.wait_for("trainers to be gone", LIMIT, |s| s.trainers().is_empty().then_some(()));
}

#[test]
fn a_killed_trainer_costs_nothing_but_time() {
    history(|sandbox| {
        sandbox.kill_trainer();
    });
}

#[test]
fn a_killed_agent_costs_nothing_but_time() {
    history(|sandbox| {
        sandbox.kill_agent("one");
        sandbox.start_agent("one", "1GiB");
    });
}

#[test]
fn a_closed_terminal_ends_an_agent_after_a_checkpoint() {
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    let sandbox = Sandbox::new(PROGRAM);
    let (url, data) = (sandbox.url(), sandbox.folder().join("one").display().to_string());
    let gpu = ["--device", "cpu", "--vram", "1GiB", "--gpu-name", "Test GPU", "--data-dir", &data];
    let args = [&["agent", "--join", &url, "--name", "one"], &gpu[..]].concat();
    let mut agent = Process::start_without_terminal(Path::new(PROGRAM), &args);
    let path = recipe(sandbox.folder());
    let endless = fs::read_to_string(&path).expect("the recipe").replace(": 60\n", ": 1000000\n");
    fs::write(&path, endless.replace("save_steps: 7", "save_steps: 0")).expect("a recipe");
    let job = sandbox.submit(&path).to_string();
    let show = |key: &[&str]| {
        let job = sandbox.json(&["job", "show", &job])?;
        key.iter().fold(&job, |value, key| &value[key]).as_u64()
    };
    sandbox.wait_for("a step", LIMIT, |_| show(&["latest", "step"]));
    assert!(agent.hang_up(LIMIT).success());
    assert!(show(&["checkpoint_step"]).is_some());
}

#[test]
fn a_killed_coordinator_costs_nothing_but_time() {
    history(|sandbox| {
        sandbox.kill_coordinator();
        sandbox.start_coordinator();
    });
}

#[test]
fn acknowledged_jobs_survive_and_retries_are_idempotent() {
    const USERS: usize = 2;
    const SUBMISSIONS: usize = 12;
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    let mut moments = Moments::new();
    let sandbox = Sandbox::new(PROGRAM);
    let recipe = recipe(sandbox.folder());
    let mut acknowledged: Vec<u64> = Vec::new();
    for _ in 0..runs() {
        let strike = moments.next(1_500);
        let seen: Vec<u64> = thread::scope(|scope| {
            // The client retries an interrupted submission with the same request id.
            let submit = || (0..SUBMISSIONS).map(|_| sandbox.submit(&recipe)).collect::<Vec<_>>();
            let users: Vec<_> = (0..USERS).map(|_| scope.spawn(submit)).collect();
            thread::sleep(strike);
            sandbox.kill_coordinator();
            sandbox.start_coordinator();
            users.into_iter().flat_map(|user| user.join().expect("a user")).collect()
        });
        acknowledged.extend(seen);
        let jobs = sandbox.json(&["jobs", "--all"]).expect("the jobs");
        let ids = jobs.as_array().expect("a list").iter().map(|j| j["id"].as_u64().expect("an id"));
        let (mut there, mut expected): (Vec<_>, _) = (ids.collect(), acknowledged.clone());
        there.sort_unstable();
        expected.sort_unstable();
        assert_eq!(there, expected, "each submission is there, once");
    }
    eprintln!("{} jobs were acknowledged and are there", acknowledged.len());
}
