//! Duration of whole commands that list and compare jobs, and of one refresh of `top`,
//! with few and with many stored jobs.
//!
//! One job is trained. Copies of its record fill the folders of two coordinators, which import them
//! as they do after the loss of a database. A submitter then runs each command against both, in turns.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use fleetune_proto::tls::Token;
use fleetune_proto::{Client, Login};
use fleetune_tests::{Process, Sandbox, fixture, reserved_address, wait_for};
use serde_json::{Value, json};
use tempfile::TempDir;

/// Minimum number of jobs of the large fleet. The small one has a tenth of its jobs.
pub(crate) const MANY_MIN: usize = 1000;
/// Number of runs of each command in each fleet.
const ROUNDS: usize = 25;
/// Jobs belong to sweeps of this size, and the sweeps to the users in turn.
const SWEEP_JOBS: usize = 50;
const USERS: usize = 5;
/// Jobs of one large sweep of `user-0`, in the large fleet.
const LARGE_SWEEP: std::ops::RangeInclusive<usize> = 1001..=2000;
/// Time for the import of all stored jobs.
const PATIENCE: Duration = Duration::from_secs(1800);

/// Stands for the request that `top` sends each second, on an open connection.
const TOP: &str = "top";

const COMMANDS: [&str; 10] = [
    TOP,
    "job show last",
    "sweep list --limit 2",
    "jobs",
    "jobs --user user-1",
    "jobs --sweep sweep-0",
    "jobs --name run-7",
    "compare 1-10",
    "compare run-7 run-8",
    "compare sweep-0",
];

/// Measures all commands with `many` jobs, and with a tenth of them.
pub(crate) fn measure(program: &Path, many: usize) -> Value {
    let (record, metrics) = trained_job(program);
    let fleets = [many / 10, many].map(|jobs| Fleet::start(program, &record, &metrics, jobs));
    let row = |command: &&str| {
        let [few, many] = time(fleets.each_ref(), command);
        let ratio = many["median_ms"].as_f64().zip(few["median_ms"].as_f64()).map(|(a, b)| a / b);
        json!({"command": command, "few": few, "many": many, "ratio": ratio})
    };
    let commands: Vec<Value> = COMMANDS.iter().map(row).collect();
    let large = (many >= *LARGE_SWEEP.end()).then(|| time([&fleets[1]], "compare large --csv"));
    json!({
        "jobs_few": many / 10, "jobs_many": many, "rounds": ROUNDS, "commands": commands,
        "compare_1000_trials": large.map(|[times]| times),
    })
}

/// Returns, for each fleet, the median duration of a command and the coordinator's mean CPU time.
fn time<const N: usize>(fleets: [&Fleet; N], command: &str) -> [Value; N] {
    eprintln!("timing `fleetune {command}`");
    let before = fleets.map(Fleet::cpu_ms);
    let mut times = [(); N].map(|()| Vec::new());
    for _ in 0..ROUNDS {
        for (fleet, times) in fleets.iter().zip(&mut times) {
            let begun = Instant::now();
            fleet.perform(command);
            times.push(begun.elapsed());
        }
    }
    std::array::from_fn(|i| {
        times[i].sort();
        let cpu_ms = (fleets[i].cpu_ms() - before[i]) / ROUNDS as f64;
        json!({"median_ms": 1e3 * times[i][ROUNDS / 2].as_secs_f64(), "coordinator_cpu_ms": cpu_ms})
    })
}

/// Trains a job of 100 steps with 10 evaluations, and returns its record and its metrics.
fn trained_job(program: &Path) -> (Value, Vec<u8>) {
    let mut sandbox = Sandbox::new(&program.to_string_lossy());
    sandbox.start_agent("desk", "8GiB");
    let recipe = json!({
        "model_name_or_path": fixture("models/tiny-llama"), "dataset_name": fixture("captain.jsonl"),
        "test_split_size": 4, "max_length": 96, "per_device_train_batch_size": 1, "r": 4,
        "max_steps": 100, "eval_steps": 10,
    });
    let path = sandbox.folder().join("recipe.json");
    fs::write(&path, recipe.to_string()).expect("a recipe");
    let id = sandbox.submit(&path);
    assert_eq!(sandbox.wait_job(id)["phase"], "succeeded");
    let read = |end: &str| fs::read(sandbox.folder().join(format!("coordinator/jobs/{id}.{end}")));
    let record = wait_for("the job's record", || read("result.json").ok());
    (serde_json::from_slice(&record).expect("a record"), read("metrics.jsonl").expect("metrics"))
}

/// Writes the files of `jobs` succeeded jobs.
fn fill(folder: &Path, record: &Value, metrics: &[u8], jobs: usize) {
    fs::create_dir_all(folder).expect("a folder");
    let (mut record, mut original) = (record.clone(), PathBuf::new());
    for id in 1..=jobs {
        let (sweep, user) = match (id - 1) / SWEEP_JOBS {
            _ if LARGE_SWEEP.contains(&id) => ("large".to_owned(), 0),
            number => (format!("sweep-{number}"), number % USERS),
        };
        record["id"] = json!(id);
        let spec = &mut record["spec"];
        spec["name"] = json!(format!("run-{id}"));
        spec["user"] = json!(format!("user-{user}"));
        spec["sweep"] = json!(sweep);
        spec["work"]["recipe"]["seed"] = json!(id % 5);
        spec["work"]["recipe"]["learning_rate"] = json!(1e-6 * (1 + id / 5) as f64);
        fs::write(folder.join(format!("{id}.result.json")), record.to_string()).expect("a record");
        // Links fill the folder quickly. File systems limit their number for one file.
        let path = folder.join(format!("{id}.metrics.jsonl"));
        if id % 10_000 == 1 {
            fs::write(&path, metrics).expect("metrics");
            original = path;
        } else {
            fs::hard_link(&original, path).expect("a link");
        }
    }
}

/// Coordinator with TLS and tokens. The home folder `user` has the login of `user-0`.
struct Fleet {
    program: PathBuf,
    coordinator: Process,
    folder: TempDir,
    /// Connection with that login.
    client: Option<Client>,
}

impl Fleet {
    fn start(program: &Path, record: &Value, metrics: &[u8], jobs: usize) -> Self {
        eprintln!("storing {jobs} jobs");
        let folder = TempDir::new().expect("a temporary folder");
        let (data, address) = (folder.path().join("data"), reserved_address());
        fill(&data.join("jobs"), record, metrics, jobs);
        let log = folder.path().join("coordinator.log");
        let mut command = command(program, &folder.path().join("admin"));
        command.args(["coordinator", "--listen", &address.replace("127.0.0.1", "0.0.0.0")]);
        command.arg("--data-dir").arg(&data);
        let coordinator = Process::spawn(&mut command, log);
        let mut fleet = Self { program: program.into(), coordinator, folder, client: None };
        let begun = Instant::now();
        while !fleet.coordinator.output().contains("finished jobs were imported")
            || !fleet.run("admin", &format!("job show {jobs}")).status.success()
        {
            let output = fleet.coordinator.output();
            assert!(begun.elapsed() < PATIENCE && !output.contains("error: "), "{output}");
            std::thread::sleep(Duration::from_millis(500));
        }
        let created =
            fleet.run("admin", "token create --user user-0 --role submitter --output json");
        let created: Value = serde_json::from_slice(&created.stdout).expect("a token");
        let token = created["token"].as_str().expect("a token");
        let login = fleet.run("user", &format!("login {address} --token {token}"));
        assert!(login.status.success(), "{login:?}");
        let token: Token = token.parse().expect("a token");
        let login = Login::for_server(address.parse().expect("an address"), token);
        let client = Client::connect_with(&login.address, login.credentials());
        fleet.client = Some(client.expect("a client"));
        fleet
    }

    /// Does what one row of the results measures, and checks that it has shown jobs.
    fn perform(&self, command: &str) {
        if command == TOP {
            let client = self.client.as_ref().expect("a login");
            let overview = tokio::runtime::Handle::current().block_on(Box::pin(client.overview()));
            assert!(!overview.expect("an overview").ended.is_empty());
            return;
        }
        let output = self.run("user", command);
        assert!(output.status.success(), "{command}: {output:?}");
        assert!(output.stdout.split(|byte| *byte == b'\n').count() > 2, "{command}: {output:?}");
    }

    fn run(&self, home: &str, line: &str) -> Output {
        let home = self.folder.path().join(home);
        command(&self.program, &home).args(line.split(' ')).output().expect("a command")
    }

    /// Returns the CPU time of the coordinator so far.
    fn cpu_ms(&self) -> f64 {
        1e3 * fleetune_tests::rate::cpu_seconds(self.coordinator.id())
    }
}

/// Returns a command that sees no login or setting outside `home`.
fn command(program: &Path, home: &Path) -> Command {
    fs::create_dir_all(home).expect("a home folder");
    let mut command = Command::new(program);
    command.env_clear().env("HOME", home);
    command
}
