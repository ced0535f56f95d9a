//! Fleet of real processes in a temporary folder.
//!
//! ```text
//!   Sandbox ── coordinator process ── data/coordinator
//!          ├── agent processes ───── data/<agent>
//!          │      └── trainer processes
//!          └── the CLI, one process per command, with JSON output
//! ```

use std::collections::BTreeMap;
use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use tempfile::TempDir;

use crate::Process;

/// Fleet under test.
pub struct Sandbox {
    program: PathBuf,
    address: String,
    /// In a mutex, so that a test can kill the coordinator while other threads use the sandbox.
    coordinator: Mutex<Option<Process>>,
    agents: BTreeMap<String, Process>,
    /// Removed last, because the processes print their logs after a failure.
    folder: TempDir,
}

impl Sandbox {
    /// Starts a coordinator. `program` is `env!("CARGO_BIN_EXE_fleetune-under-test")`.
    ///
    /// # Panics
    /// If the coordinator does not start.
    #[must_use]
    pub fn new(program: &str) -> Self {
        let sandbox = Self {
            program: program.into(),
            folder: TempDir::new().expect("a temporary folder"),
            // Agents reconnect to this address after a restart of the coordinator.
            address: free_address(),
            coordinator: Mutex::default(),
            agents: BTreeMap::new(),
        };
        sandbox.start_coordinator();
        sandbox
    }

    /// Returns the temporary folder.
    #[must_use]
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Returns the coordinator's URL.
    #[must_use]
    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Starts or restarts the coordinator with the same folder and address, and waits until it
    /// responds.
    ///
    /// # Panics
    /// If it does not respond within 20 s.
    pub fn start_coordinator(&self) {
        self.start_coordinator_with(&[], &[]);
    }

    /// Like [`Self::start_coordinator`], with additional options and environment variables.
    ///
    /// # Panics
    /// If it does not respond within 20 s.
    pub fn start_coordinator_with(&self, options: &[&str], variables: &[(&str, &str)]) {
        let data = self.folder().join("coordinator");
        let args =
            ["coordinator", "--listen", &self.address, "--data-dir", &data.display().to_string()];
        let (args, log) = ([&args, options].concat(), self.folder().join("coordinator.log"));
        let process = Process::start_with(&self.program, &args, variables, log);
        *self.coordinator.lock().unwrap_or_else(PoisonError::into_inner) = Some(process);
        self.wait_for("the coordinator to answer", Duration::from_secs(20), |s| {
            s.cli(&["--output", "json", "agents"]).status.success().then_some(())
        });
    }

    /// Kills the coordinator with SIGKILL, which simulates a power failure.
    pub fn kill_coordinator(&self) {
        // Dropping the process kills it.
        *self.coordinator.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }

    /// Starts or restarts an agent with a declared GPU of `vram` memory, and waits until it has
    /// joined.
    ///
    /// # Panics
    /// If it does not join within 20 s.
    pub fn start_agent(&mut self, name: &str, vram: &str) {
        self.start_agent_with(name, &["--vram", vram, "--gpu-name", "Test GPU"], &[]);
    }

    /// Starts or restarts an agent with additional options and environment variables, and waits
    /// until it has joined. The CPU computes unless the options have `--device`.
    ///
    /// # Panics
    /// If it does not join within 20 s.
    pub fn start_agent_with(&mut self, name: &str, options: &[&str], variables: &[(&str, &str)]) {
        let data = self.folder().join(name).display().to_string();
        let join = self.url();
        let args = ["agent", "--join", &join, "--name", name, "--data-dir", &data];
        let device = if options.contains(&"--device") { &[][..] } else { &["--device", "cpu"] };
        let args = [&args[..], device, options].concat();
        let log = self.folder().join(format!("{name}.log"));
        let process = Process::start_with(&self.program, &args, variables, log);
        self.agents.insert(name.to_owned(), process);
        self.wait_for("the agent to join", Duration::from_secs(20), |s| {
            let agents = s.json(&["agents"])?;
            let joined = |a: &Value| a["name"] == name && a["connected"] == true;
            agents.as_array()?.iter().any(joined).then_some(())
        });
    }

    /// Kills an agent with SIGKILL, which simulates a power failure. Its trainers end with it.
    pub fn kill_agent(&mut self, name: &str) {
        if let Some(mut process) = self.agents.remove(name) {
            process.kill_9();
        }
    }

    /// Returns the process id of the coordinator.
    ///
    /// # Panics
    /// If it was killed.
    #[must_use]
    pub fn coordinator_pid(&self) -> u32 {
        let coordinator = self.coordinator.lock().unwrap_or_else(PoisonError::into_inner);
        coordinator.as_ref().expect("a coordinator").id()
    }

    /// Returns the process id of an agent.
    ///
    /// # Panics
    /// If it was killed or never started.
    #[must_use]
    pub fn agent_pid(&self, name: &str) -> u32 {
        self.agents[name].id()
    }

    /// Kills one running trainer with SIGKILL. Returns `false` if there is none.
    pub fn kill_trainer(&self) -> bool {
        let trainers = self.trainers();
        trainers.iter().any(|pid| kill(Pid::from_raw(*pid), Signal::SIGKILL).is_ok())
    }

    /// Returns the process ids of all trainers of this sandbox.
    #[must_use]
    pub fn trainers(&self) -> Vec<i32> {
        trainers_under(self.folder())
    }

    /// Returns the process ids of one agent's trainers.
    #[must_use]
    pub fn trainers_of(&self, agent: &str) -> Vec<i32> {
        trainers_under(&self.folder().join(agent))
    }

    /// Runs the CLI with this sandbox's coordinator.
    ///
    /// # Panics
    /// If the program cannot be run.
    #[must_use]
    pub fn cli(&self, args: &[&str]) -> Output {
        Command::new(&self.program)
            .args(args)
            .env("FLEETUNE_COORDINATOR", self.url())
            .env("XDG_CACHE_HOME", self.folder().join("cache"))
            .current_dir(self.folder())
            .output()
            .expect("the program runs")
    }

    /// Runs the CLI and parses its JSON output. Returns `None` if the command failed.
    #[must_use]
    pub fn json(&self, args: &[&str]) -> Option<Value> {
        let output = self.cli(&[&["--output", "json"], args].concat());
        output.status.success().then(|| serde_json::from_slice(&output.stdout).ok())?
    }

    /// Submits a recipe and returns the job id.
    ///
    /// # Panics
    /// If the job is refused.
    #[must_use]
    pub fn submit(&self, recipe: &Path) -> u64 {
        let output = self.cli(&["--output", "json", "submit", &recipe.display().to_string()]);
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(output.status.success(), "{text}{}", String::from_utf8_lossy(&output.stderr));
        let value: Value = serde_json::from_str(&text).expect("JSON");
        value["id"].as_u64().expect("a job id")
    }

    /// Waits until a job has ended and returns the output of `job show`. The coordinator may
    /// restart in the meantime.
    ///
    /// # Panics
    /// If the job does not end within `limit`.
    #[must_use]
    pub fn wait_job(&self, job: u64, limit: Duration) -> Value {
        let id = job.to_string();
        self.wait_for(&format!("job {id} to end"), limit, |s| {
            let job = s.json(&["job", "show", &id])?;
            let ended = ["succeeded", "failed", "cancelled"].contains(&job["phase"].as_str()?);
            ended.then_some(job)
        })
    }

    /// Calls `ask` until it returns a value.
    ///
    /// # Panics
    /// If it returns none within `limit`.
    pub fn wait_for<T>(&self, what: &str, limit: Duration, ask: impl Fn(&Self) -> Option<T>) -> T {
        let begun = Instant::now();
        loop {
            if let Some(answer) = ask(self) {
                return answer;
            }
            assert!(begun.elapsed() < limit, "waited more than {limit:?} for {what}");
            thread::sleep(Duration::from_millis(50));
        }
    }
}

/// Returns a local address with a free port.
///
/// # Panics
/// If no port is free.
#[must_use]
pub fn free_address() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    listener.local_addr().expect("its address").to_string()
}

/// Returns the process ids of all trainers whose orders are in `folder`.
fn trainers_under(folder: &Path) -> Vec<i32> {
    let folder = format!("{}/", folder.display());
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    processes
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .filter(|pid: &i32| {
            let command = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            let mut words = command.split('\0').skip(1);
            words.next() == Some("trainer") && words.any(|word| word.starts_with(&folder))
        })
        .collect()
}
