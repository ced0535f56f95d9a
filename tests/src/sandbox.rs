//! Fleet of real processes in a temporary folder.
//!
//! ```text
//!   Sandbox ── coordinator process ── data/coordinator
//!          ├── agent processes ───── data/<agent>
//!          │      └── trainer processes
//!          ├── a client, with which tests wait
//!          └── the CLI, one process per command, with JSON output
//! ```

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::sync::{LazyLock, Mutex, PoisonError};

use fleetune_proto::Client;
use fleetune_proto::client::ClientError;
use fleetune_shared::JobId;
use fleetune_shared::view::{AgentView, JobFilter, JobView};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};

use crate::trainers::trainers_under;
use crate::{
    FrozenTrainer, Process, command, reserved_address, wait_for, wait_for_end, wait_until,
};

/// Runtime of the clients of all sandboxes.
static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
    Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime")
});

/// Fleet under test.
pub struct Sandbox {
    program: PathBuf,
    address: String,
    client: Client,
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
        // Agents reconnect to this address after a restart of the coordinator.
        let address = reserved_address();
        let _runtime = RUNTIME.enter();
        let sandbox = Self {
            program: program.into(),
            folder: TempDir::new().expect("a temporary folder"),
            client: Client::connect(&address).expect("an address"),
            address,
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
    /// If it does not respond.
    pub fn start_coordinator(&self) {
        self.start_coordinator_with(&[], &[]);
    }

    /// Like [`Self::start_coordinator`], with additional options and environment variables.
    ///
    /// # Panics
    /// If it does not respond.
    pub fn start_coordinator_with(&self, options: &[&str], variables: &[(&str, &str)]) {
        self.kill_coordinator();
        let data = self.folder().join("coordinator");
        let args =
            ["coordinator", "--listen", &self.address, "--data-dir", &data.display().to_string()];
        let (args, log) = ([&args, options].concat(), self.folder().join("coordinator.log"));
        let process = Process::start_with(&self.program, &args, variables, log).ready();
        *self.coordinator.lock().unwrap_or_else(PoisonError::into_inner) = Some(process);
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
    /// If it does not join.
    pub fn start_agent(&mut self, name: &str, vram: &str) {
        self.start_agent_with(name, &["--vram", vram, "--gpu-name", "Test GPU"], &[]);
    }

    /// Starts or restarts an agent with additional options and environment variables, and waits
    /// until it has joined. The CPU computes unless the options have `--device`.
    ///
    /// # Panics
    /// If it does not join.
    pub fn start_agent_with(&mut self, name: &str, options: &[&str], variables: &[(&str, &str)]) {
        let data = self.folder().join(name).display().to_string();
        let join = self.url();
        let args = ["agent", "--join", &join, "--name", name, "--data-dir", &data];
        let device = if options.contains(&"--device") { &[][..] } else { &["--device", "cpu"] };
        let args = [&args[..], device, options].concat();
        let log = self.folder().join(format!("{name}.log"));
        let process = Process::start_with(&self.program, &args, variables, log).ready();
        self.agents.insert(name.to_owned(), process);
        self.agent_when(name, "to join", |agent| agent.connected);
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
        command(&self.program)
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

    /// Sends a request with the sandbox's client, which costs far less than a command.
    ///
    /// # Panics
    /// If the request fails, or on a thread of a runtime.
    #[track_caller]
    pub fn ask<T>(&self, request: impl AsyncFnOnce(&Client) -> Result<T, ClientError>) -> T {
        RUNTIME.block_on(request(&self.client)).expect("an answer of the coordinator")
    }

    /// Waits until a job has ended, and returns the output of `job show`.
    #[must_use]
    pub fn wait_job(&self, job: u64) -> Value {
        self.ended_job(job);
        self.show(job)
    }

    /// Waits until a job has ended, and returns it.
    pub fn ended_job(&self, id: u64) -> JobView {
        wait_for_end(&format!("job {id}"), || {
            let job = self.ask(async |client| client.job(JobId(id)).await);
            job.phase.is_final().then_some(job)
        })
    }

    /// Returns the output of `job show`.
    ///
    /// # Panics
    /// If the command fails.
    #[must_use]
    pub fn show(&self, job: u64) -> Value {
        self.json(&["job", "show", &job.to_string()]).expect("the job")
    }

    /// Waits until `holds` for a job, and returns the job.
    ///
    /// # Panics
    /// If the job ends before.
    pub fn job_when(&self, id: u64, what: &str, holds: impl Fn(&JobView) -> bool) -> JobView {
        wait_for(&format!("job {id} {what}"), || {
            let job = self.ask(async |client| client.job(JobId(id)).await);
            let is_reached = holds(&job);
            assert!(is_reached || !job.phase.is_final(), "expected job {id} {what}: {job:#?}");
            is_reached.then_some(job)
        })
    }

    /// Waits until a sweep or a pipeline has submitted a job.
    pub fn wait_submitted(&self, id: u64) {
        wait_until(&format!("job {id}"), || {
            let page = self.ask(async |client| client.jobs(JobFilter::default()).await);
            page.jobs.iter().any(|job| job.id == JobId(id))
        });
    }

    /// Waits until the coordinator has a checkpoint of a job, and returns its step.
    pub fn wait_checkpoint(&self, job: u64) -> u64 {
        let job = self.job_when(job, "to have a checkpoint", |job| job.checkpoint_step.is_some());
        job.checkpoint_step.unwrap_or_default()
    }

    /// Waits until an agent is listed and `holds` for it.
    pub fn agent_when(&self, name: &str, what: &str, holds: impl Fn(&AgentView) -> bool) {
        wait_until(&format!("agent {name} {what}"), || {
            let agents = self.ask(async |client| client.agents().await);
            agents.iter().any(|agent| agent.name.as_str() == name && holds(agent))
        });
    }

    /// Stops the trainer of the only running job after `steps` steps, and waits for a checkpoint.
    /// The recipe must save one before the last of these steps.
    #[must_use]
    pub fn freeze(&self, job: u64, steps: u64) -> FrozenTrainer {
        self.freeze_unless(job, steps, || false).expect("a trainer")
    }

    /// Like [`Self::freeze`], but returns `None` once no trainer runs and `is_too_late`.
    ///
    /// # Panics
    /// If the job ends before.
    pub fn freeze_unless(
        &self,
        job: u64,
        steps: u64,
        is_too_late: impl Fn() -> bool,
    ) -> Option<FrozenTrainer> {
        let trainer = wait_for("a trainer", || match FrozenTrainer::after(self.folder(), steps) {
            None => {
                self.job_when(job, "to train", |job| !job.phase.is_final());
                is_too_late().then_some(None)
            }
            frozen => Some(frozen),
        })?;
        self.wait_checkpoint(job);
        Some(trainer)
    }
}
