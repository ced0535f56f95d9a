//! Machines of a fleet under test, each with a home folder and at most one service.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use fleetune_tests::{TIMEOUT, command_at_home, demo_asset};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use tempfile::TempDir;

use crate::PROGRAM;
use crate::chaos::disk::SmallDisk;
use crate::small_model::small_model;

/// Data folder of a coordinator, below its home.
pub(crate) const DATA: &str = ".local/share/fleetune/coordinator";

/// Lines of each log that a failed test prints.
const LOG_LINES_SHOWN: usize = 25;

/// Folder with the homes of all machines. A failed test keeps it.
pub(crate) struct Homes {
    folder: TempDir,
    /// Position of the test, such as its seed and round, for the message of a failure.
    pub(crate) stage: String,
}

impl Homes {
    pub(crate) fn new() -> Self {
        let folder = TempDir::with_prefix("fleetune-chaos-").expect("a temporary folder");
        Self { folder, stage: "the test".into() }
    }

    /// Returns a machine that uses the network of this process.
    pub(crate) fn machine(&self, name: &str) -> Machine {
        let home = self.folder.path().join(name);
        fs::create_dir(&home).expect("a home");
        Machine { name: name.to_owned(), home, has_namespace: false, service: None, hardware: None }
    }

    /// Returns a machine that uses the network namespace `name`.
    pub(crate) fn machine_in_namespace(&self, name: &str) -> Machine {
        let mut machine = self.machine(name);
        machine.has_namespace = true;
        machine
    }

    /// Returns the path and the text of each log.
    pub(crate) fn logs(&self) -> Vec<(PathBuf, String)> {
        let homes = fs::read_dir(self.folder.path()).into_iter().flatten().flatten();
        let mut paths: Vec<_> = homes.map(|home| home.path().join("log")).collect();
        paths.sort();
        paths
            .into_iter()
            .filter_map(|it| Some((it.clone(), fs::read_to_string(it).ok()?)))
            .collect()
    }
}

impl Drop for Homes {
    fn drop(&mut self) {
        if !thread::panicking() {
            return;
        }
        self.folder.disable_cleanup(true);
        for (path, text) in self.logs() {
            let lines: Vec<_> = text.lines().collect();
            let last = &lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..];
            eprintln!("── {}\n{}", path.display(), last.join("\n"));
        }
        eprintln!("{} failed; the logs are in {}", self.stage, self.folder.path().display());
    }
}

pub(crate) struct Machine {
    pub(crate) name: String,
    home: PathBuf,
    has_namespace: bool,
    service: Option<Child>,
    /// Disk of the service, and the library that sets its clock.
    hardware: Option<(SmallDisk, PathBuf)>,
}

impl Machine {
    pub(crate) fn home(&self) -> &Path {
        &self.home
    }

    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.home.join("log")).expect("a log")
    }

    /// Gives later services a disk and a wall clock of their own.
    pub(crate) fn separate_hardware(&mut self) {
        let folders = [&format!("lib/{}-linux-gnu", std::env::consts::ARCH), "lib64", "lib"];
        let paths =
            folders.map(|it| PathBuf::from(format!("/usr/{it}/faketime/libfaketimeMT.so.1")));
        let library = paths.into_iter().find(|it| it.exists()).expect("the package libfaketime");
        self.hardware = Some((SmallDisk::mount(&self.home.join(".local"), 2048), library));
        self.set_clock("+0");
    }

    pub(crate) fn disk(&self) -> &SmallDisk {
        &self.hardware.as_ref().expect("a disk of its own").0
    }

    /// Sets the error of the wall clock, such as `+40d`. The service sees it within two seconds.
    pub(crate) fn set_clock(&self, offset: &str) {
        let next = self.home.join("next-clock");
        fs::write(&next, offset)
            .and_then(|()| fs::rename(next, self.home.join("clock")))
            .expect("a file");
    }

    fn command(&self, args: &str) -> Command {
        let mut command =
            command_at_home(if self.has_namespace { "nsenter" } else { PROGRAM }, &self.home);
        if self.has_namespace {
            command.arg(format!("--net=/run/netns/{}", self.name)).arg(PROGRAM);
        }
        command.args(args.split_whitespace()).stdin(Stdio::null());
        command
    }

    /// Starts a command. The future returns its JSON output, and panics if it fails.
    pub(crate) fn json(&self, args: &str) -> impl Future<Output = Value> + use<> {
        let output = self.try_json(args);
        async { output.await.unwrap_or_else(|error| panic!("{error}")) }
    }

    /// As [`Self::json`], but a failure returns the command with its messages.
    pub(crate) fn try_json(
        &self,
        args: &str,
    ) -> impl Future<Output = Result<Value, String>> + use<> {
        let line = format!("{}$ fleetune {args}", self.name);
        let mut command = tokio::process::Command::from(self.command(args));
        command.env("FLEETUNE_OUTPUT", "json").stdout(Stdio::piped()).stderr(Stdio::piped());
        let child = command.kill_on_drop(true).spawn().expect("the program starts");
        async move {
            let output = tokio::time::timeout(TIMEOUT, child.wait_with_output()).await;
            let output = output.unwrap_or_else(|_| panic!("{line} hangs")).expect("its output");
            if !output.status.success() {
                let printed = [output.stderr, output.stdout].concat();
                return Err(format!("{line}\n{}", String::from_utf8_lossy(&printed)));
            }
            // A command that shows progress ends with its result.
            let values = serde_json::Deserializer::from_slice(&output.stdout).into_iter();
            Ok(values.last().unwrap_or(Ok(Value::Null)).expect("JSON"))
        }
    }

    /// Starts the service of this machine, and appends its output to the file `log`.
    pub(crate) fn start(&mut self, args: &str) {
        self.kill_9();
        let log = File::options().create(true).append(true).open(self.home.join("log"));
        let log = log.expect("a log");
        let mut command = self.command(args);
        command.stdout(log.try_clone().expect("a second handle")).stderr(log);
        if let Some((_, library)) = &self.hardware {
            command
                .env("LD_PRELOAD", library)
                .env("FAKETIME_TIMESTAMP_FILE", self.home.join("clock"));
            let switches =
                ["FAKETIME_CACHE_DURATION", "FAKETIME_DONT_FAKE_MONOTONIC", "NO_FAKE_STAT"];
            command.envs(switches.map(|name| (name, "1")));
        }
        self.service = Some(command.spawn().expect("the program starts"));
    }

    pub(crate) fn signal(&self, signal: Signal) {
        let pid = self.service.as_ref().expect("a service").id().cast_signed();
        kill(Pid::from_raw(pid), signal).expect("the service runs");
    }

    pub(crate) fn kill_9(&mut self) {
        if let Some(mut service) = self.service.take() {
            // The service may already have ended.
            let _ = service.kill();
            let _ = service.wait();
        }
    }

    /// Panics if the service has ended by itself.
    pub(crate) fn assert_alive(&mut self) {
        let end = self.service.as_mut().and_then(|it| it.try_wait().expect("its status"));
        assert!(end.is_none(), "the service of {} has ended: {end:?}", self.name);
    }

    /// Waits until the service fails by itself, and returns its error.
    pub(crate) async fn wait_for_error(&mut self) -> String {
        let service = self.service.as_mut().expect("a service");
        let ask = async || service.try_wait().expect("its status").ok_or_else(|| "it runs".into());
        assert!(!until("the end of a service", ask).await.success());
        self.service = None;
        self.log().rsplit_once("\nerror: ").expect("an error").1.into()
    }

    /// Kills the service and deletes all that it has stored.
    pub(crate) fn wipe(&mut self) {
        self.kill_9();
        fs::remove_dir_all(self.home.join(".local/share")).expect("the data folder");
    }

    /// Writes `NAME.yaml`, the recipe of a job of under a second with four checkpoints.
    pub(crate) fn write_recipe(&self, name: &str, keys: &str) {
        let (model, data) = (small_model(), demo_asset("data.jsonl"));
        let text = format!(
            "name: {name}\nmodel_name_or_path: {}\ndataset_name: {}\nr: 2\nmax_steps: 16\n\
             save_steps: 4\nmax_length: 64\nper_device_train_batch_size: 1\n{keys}\n",
            model.display(),
            data.display()
        );
        fs::write(self.home.join(format!("{name}.yaml")), text).expect("a recipe");
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.kill_9();
    }
}

/// Calls `ask` until it returns `Ok`. Panics with its last error after [`TIMEOUT`].
pub(crate) async fn until<T>(what: &str, mut ask: impl AsyncFnMut() -> Result<T, String>) -> T {
    let begun = Instant::now();
    loop {
        match ask().await {
            Ok(answer) => return answer,
            Err(found) => {
                assert!(begun.elapsed() < TIMEOUT, "waited {TIMEOUT:?} for {what}: {found}");
            }
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
