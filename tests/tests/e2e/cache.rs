//! Base model caches of agents, with real processes: transfer sources, resumed transfers, eviction,
//! and damaged files.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use fleetune_tests::{Sandbox, StallingLine, demo_asset, reserved_address, wait_for, wait_until};
use serde_json::{Value, json};

use crate::PROGRAM;
use crate::small_model::small_model;
use crate::waits::start_command;

const MIB: u64 = 1 << 20;
/// Padding that makes a model file large enough to be reported by its agent.
const PADDING: usize = 16 << 20;
/// Bytes after which a transfer stalls.
const STALL_AFTER: u64 = 12 * MIB;

/// Copies a small model to the folder `name`, and adds `PADDING` bytes to the model file.
fn model(sandbox: &Sandbox, name: &str) -> PathBuf {
    let folder = sandbox.folder().join(name);
    fs::create_dir(&folder).unwrap();
    for entry in fs::read_dir(small_model()).unwrap().flatten() {
        fs::copy(entry.path(), folder.join(entry.file_name())).unwrap();
    }
    let path = folder.join("model.safetensors");
    let file = fs::read(&path).unwrap();
    let (length, rest) = file.split_at(8);
    let (header, data) = rest.split_at(u64::from_le_bytes(length.try_into().unwrap()) as usize);
    let mut header: Value = serde_json::from_slice(header).unwrap();
    // The period is a prime, so that neighbouring chunks of a transfer differ.
    let letter = |i: usize| char::from(b'a' + ((i * 7 + i / 13 + name.len()) % 26) as u8);
    let padding = (0..1013).map(letter).collect::<String>().repeat(PADDING / 1013);
    header["__metadata__"] = json!({ "padding": "PADDING" });
    let mut header = header.to_string().replace("PADDING", &padding).into_bytes();
    header.resize(header.len().next_multiple_of(8), b' ');
    let length = (header.len() as u64).to_le_bytes();
    fs::write(&path, [&length[..], &header, data].concat()).unwrap();
    folder
}

/// Writes the recipe of a job with a few steps on the model.
fn recipe(sandbox: &Sandbox, model: &Path) -> PathBuf {
    let path = model.with_extension("yaml");
    let text = format!(
        "name: short\nmodel_name_or_path: {}\ndataset_name: {}\nr: 4\nmax_steps: 2\nmax_length: 64\n\
         per_device_train_batch_size: 4\nlearning_rate: 3e-3\n",
        model.display(),
        demo_asset("data.jsonl").display()
    );
    assert!(path.starts_with(sandbox.folder()));
    fs::write(&path, text).unwrap();
    path
}

/// Returns the largest blob below `folder` whose name ends with `suffix`: the model, or its partial
/// download.
fn largest(folder: &Path, suffix: &str) -> Option<PathBuf> {
    let shelves = fs::read_dir(folder.join("blobs")).ok()?.flatten();
    let files =
        shelves.flat_map(|eviction| fs::read_dir(eviction.path()).into_iter().flatten().flatten());
    let paths = files.map(|file| file.path());
    let named = paths.filter(|path| path.to_string_lossy().ends_with(suffix));
    named.max_by_key(|path| fs::metadata(path).map_or(0, |meta| meta.len()))
}

/// Fleet of the agent `one`, which has run a job on a model. A second job on the same model waits
/// for another agent.
struct Scenario {
    sandbox: Sandbox,
    job: u64,
}

impl Scenario {
    /// Starts the fleet. `dialled` converts the address at which `one` shares blobs to the address
    /// that other agents use.
    fn begin(dialled: impl FnOnce(&str) -> String) -> Self {
        let mut sandbox = Sandbox::new(PROGRAM);
        let share = reserved_address();
        let share_as = dialled(&share);
        start(&mut sandbox, "one", &["--share", &share, "--share-as", &share_as]);
        let model = model(&sandbox, "base");
        let recipe = recipe(&sandbox, &model);
        let first = sandbox.submit(&recipe);
        succeeds(&sandbox, first, "one");
        let line = told(&sandbox, first);
        assert!(line.ends_with("MiB from the coordinator") && !line.contains(','), "{line}");
        reports_one_blob(&sandbox);
        assert!(sandbox.cli(&["agent", "drain", "one"]).status.success());
        let job = sandbox.submit(&recipe);
        Self { sandbox, job }
    }

    fn coordinators_blob(&self) -> PathBuf {
        largest(&self.sandbox.folder().join("coordinator"), "").unwrap()
    }

    /// Waits until `two` has fetched some MiB of the model.
    fn two_is_fetching(&self) {
        let folder = self.sandbox.folder().join("two");
        wait_for("a part of the model", || {
            let partial = largest(&folder, ".partial")?;
            (fs::metadata(partial).ok()?.blocks() * 512 >= 5 * MIB).then_some(())
        });
    }
}

fn start(sandbox: &mut Sandbox, name: &str, options: &[&str]) {
    let options = [&["--vram", "2GiB", "--gpu-name", "Test GPU"], options].concat();
    sandbox.start_agent_with(name, &options, &[]);
}

fn succeeds(sandbox: &Sandbox, job: u64, agent: &str) {
    let ended = sandbox.wait_job(job);
    assert_eq!(
        (&ended["phase"], &ended["agent"]),
        (&"succeeded".into(), &agent.into()),
        "{ended:#}"
    );
    // The attempt's folder uses the model until it is deleted.
    let attempts = sandbox.folder().join(agent).join("attempts");
    wait_until("the attempt's folder to go", || fs::read_dir(&attempts).unwrap().count() == 0);
}

/// Waits until the agent `one` has reported exactly one large blob.
fn reports_one_blob(sandbox: &Sandbox) {
    sandbox.agent_when("one", "to report a blob", |agent| agent.offer.blobs_cached.len() == 1);
    let agents = sandbox.json(&["agents"]).unwrap();
    assert_eq!(agents[0]["offer"]["blobs_cached"].as_array().unwrap().len(), 1);
}

fn logs(sandbox: &Sandbox, job: u64) -> String {
    let output = sandbox.cli(&["job", "logs", &job.to_string()]);
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Returns the last message in a job's log about the source of its model.
fn told(sandbox: &Sandbox, job: u64) -> String {
    let logs = logs(sandbox, job);
    let mut lines = logs.lines().filter(|line| line.contains("model.safetensors: "));
    let line = lines.next_back().unwrap_or_else(|| panic!("no message about the model in\n{logs}"));
    line.split_once("model.safetensors: ").unwrap().1.to_owned()
}

/// Returns the number of MiB that such a message gives for the source `whence`.
fn mib(line: &str, whence: &str) -> f64 {
    let part = line.split(", ").find(|part| part.ends_with(whence));
    let part = part.unwrap_or_else(|| panic!("nothing {whence}: {line}"));
    part.split(' ').next().unwrap().parse().unwrap()
}

#[test]
#[ignore = "slow"]
fn a_base_model_comes_from_the_agent_that_has_it() {
    let mut scenario = Scenario::begin(str::to_owned);
    // The coordinator has no copy, so only the other agent can send the model.
    let blob = scenario.coordinators_blob();
    fs::rename(&blob, blob.with_extension("hidden")).unwrap();
    start(&mut scenario.sandbox, "two", &[]);
    succeeds(&scenario.sandbox, scenario.job, "two");
    let line = told(&scenario.sandbox, scenario.job);
    assert!(line.ends_with("MiB from agent one") && !line.contains(','), "{line}");
}

#[test]
#[ignore = "slow"]
fn every_wait_shows_that_an_agent_fetches_the_base() {
    let line = StallingLine::after(STALL_AFTER);
    let Scenario { mut sandbox, job } = Scenario::begin(|share| line.to(share));
    assert!(sandbox.cli(&["job", "cancel", &job.to_string()]).status.success());
    let recipe = fs::read_to_string(sandbox.folder().join("base.yaml")).unwrap();
    let sweep = recipe + "sweep: {parameters: {seed: [1]}}";
    fs::write(sandbox.folder().join("s.yaml"), sweep).unwrap();
    fs::write(sandbox.folder().join("p.yaml"), "name: p\nstages: {a: {sweep: s.yaml}}").unwrap();
    assert!(sandbox.cli(&["pipeline", "p.yaml"]).status.success());
    sandbox.wait_submitted(3);
    let commands = ["sweep wait p-a", "pipeline wait p", "job wait 3"];
    let mut waits = commands.map(|it| start_command(&sandbox, it));
    start(&mut sandbox, "two", &[]);
    for wait in &waits {
        wait_until("a line of progress", || {
            let output = wait.output();
            let shows =
                output.lines().any(|it| it.starts_with("job 3: ") && it.contains(" % after "));
            assert!(shows || !output.contains("succeeded"), "{output}");
            shows
        });
    }
    line.cut();
    for wait in &mut waits {
        assert!(wait.wait().success(), "{}", wait.output());
    }
}

#[test]
#[ignore = "slow"]
fn transfer_resumes_after_the_agent_is_killed() {
    let line = StallingLine::after(STALL_AFTER);
    let mut scenario = Scenario::begin(|share| line.to(share));
    start(&mut scenario.sandbox, "two", &[]);
    scenario.two_is_fetching();
    scenario.sandbox.kill_agent("two");
    line.cut();
    start(&mut scenario.sandbox, "two", &[]);
    succeeds(&scenario.sandbox, scenario.job, "two");
    let line = told(&scenario.sandbox, scenario.job);
    let (sent, kept) = (mib(&line, "from agent one"), mib(&line, "were here"));
    let whole = fs::metadata(scenario.coordinators_blob()).unwrap().len() as f64 / MIB as f64;
    assert!(kept >= 4.0 && sent >= 1.0 && (sent + kept - whole).abs() < 0.3, "{line}");
}

#[test]
#[ignore = "slow"]
fn an_agent_that_vanishes_leaves_the_rest_to_the_coordinator() {
    let line = StallingLine::after(STALL_AFTER);
    let mut scenario = Scenario::begin(|share| line.to(share));
    start(&mut scenario.sandbox, "two", &[]);
    scenario.two_is_fetching();
    scenario.sandbox.kill_agent("one");
    line.cut();
    succeeds(&scenario.sandbox, scenario.job, "two");
    let line = told(&scenario.sandbox, scenario.job);
    assert!(mib(&line, "from agent one") >= 4.0, "{line}");
    assert!(mib(&line, "from the coordinator") >= 1.0, "{line}");
    let logs = logs(&scenario.sandbox, scenario.job);
    assert!(logs.contains("model.safetensors: agent one at 127.0.0.1:"), "{logs}");
}

#[test]
#[ignore = "slow"]
fn cache_evicts_lru_blobs_and_refetches_corrupt_ones() {
    let mut sandbox = Sandbox::new(PROGRAM);
    let size = ["--cache-size", "30MiB"];
    start(&mut sandbox, "one", &size);
    let recipes = ["base", "another"].map(|name| recipe(&sandbox, &model(&sandbox, name)));
    let folder = sandbox.folder().join("one");
    let run = |sandbox: &Sandbox, recipe: &Path| {
        let job = sandbox.submit(recipe);
        succeeds(sandbox, job, "one");
        job
    };
    run(&sandbox, &recipes[0]);
    let first = largest(&folder, "").unwrap();
    run(&sandbox, &recipes[1]);
    let second = largest(&folder, "").unwrap();
    assert!(first != second && !first.exists());
    // The cached model is not fetched again, but the evicted one is.
    let again = run(&sandbox, &recipes[1]);
    assert!(!logs(&sandbox, again).contains("model.safetensors: "));
    let anew = run(&sandbox, &recipes[0]);
    assert!(told(&sandbox, anew).ends_with("MiB from the coordinator"));
    assert!(first.exists() && !second.exists());
    reports_one_blob(&sandbox);

    sandbox.kill_agent("one");
    let mut bytes = fs::read(&first).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::set_permissions(&first, Permissions::from_mode(0o644)).unwrap();
    fs::write(&first, bytes).unwrap();
    start(&mut sandbox, "one", &size);
    let sound = run(&sandbox, &recipes[0]);
    assert!(told(&sandbox, sound).ends_with("MiB from the coordinator"));
    let log = fs::read_to_string(sandbox.folder().join("one.log")).unwrap();
    assert!(log.contains("do not match its hash; fetched again"), "{log}");
}
