//! Process of a trainer: start, output, stop request and end. `crate::trainer` is the other side.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::sync::{Arc, OnceLock, mpsc as std_mpsc};
use std::{io, thread};

use fleetune_shared::{ByteSize, TrainerEvent};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::{Pid, gettid};
use parking_lot::{Mutex, MutexGuard};
use tokio::io::AsyncWriteExt;
use tokio::process::{Child, ChildStdin, Command};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};

use super::lines::Lines;
use crate::oom_kills::OomKills;
use crate::order::STOP;
use crate::rlimits::thread_limit;

/// Process IDs of the running trainers, with the peak GPU memory of each. The probe uses them to
/// distinguish trainers from foreign processes.
#[derive(Clone, Debug, Default)]
pub(crate) struct TrainerPids(Arc<Mutex<BTreeMap<u32, Option<ByteSize>>>>);

impl TrainerPids {
    pub(crate) fn pids(&self) -> BTreeSet<u32> {
        self.lock().keys().copied().collect()
    }

    /// Records the current GPU memory of a trainer.
    pub(crate) fn record_usage(&self, pid: u32, bytes: ByteSize) {
        if let Some(peak) = self.lock().get_mut(&pid) {
            *peak = (*peak).max(Some(bytes));
        }
    }

    fn peak(&self, pid: u32) -> Option<ByteSize> {
        self.lock().get(&pid).copied().flatten()
    }

    fn insert(&self, pid: u32) {
        self.lock().insert(pid, None);
    }

    fn remove(&self, pid: u32) {
        self.lock().remove(&pid);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u32, Option<ByteSize>>> {
        self.0.lock()
    }
}

/// Output of a trainer.
#[derive(Debug)]
pub(crate) enum TrainerOutput {
    /// Event, sent as a JSON line on stdout.
    Event(Box<TrainerEvent>),
    /// Any other line on stdout or stderr.
    Line(String),
}

/// Parameters for starting a trainer.
pub(crate) struct Launch<'a> {
    pub(crate) program: &'a Path,
    pub(crate) order: &'a Path,
    pub(crate) folder: &'a Path,
    /// GPU that the trainer can see.
    pub(crate) gpu_uuid: Option<&'a str>,
}

/// Running trainer. Dropping it kills the process.
#[derive(Debug)]
pub(crate) struct Process {
    child: Child,
    pid: u32,
    stdin: Option<ChildStdin>,
    output: mpsc::Receiver<TrainerOutput>,
    pids: TrainerPids,
    /// Number of processes killed for lack of memory before the start.
    oom_kills_before: OomKills,
}

impl Process {
    pub(crate) async fn start(launch: &Launch<'_>, pids: &TrainerPids) -> io::Result<Self> {
        Self::start_with(launch, pids, Stdio::piped()).await
    }

    /// Starts a trainer with its own `stdin`. Unless that is a pipe, [`Self::request_stop`] does
    /// nothing.
    pub(super) async fn start_with(
        launch: &Launch<'_>,
        pids: &TrainerPids,
        stdin: Stdio,
    ) -> io::Result<Self> {
        let mut command = Command::new(launch.program);
        command
            .arg("trainer")
            .arg(launch.order)
            .current_dir(launch.folder)
            .stdin(stdin)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .envs(thread_limit())
            // Only the agent handles Ctrl-C in a terminal.
            .process_group(0)
            .kill_on_drop(true);
        if let Some(uuid) = launch.gpu_uuid {
            command.env(crate::VISIBLE_DEVICES, uuid);
        }
        let oom_kills_before = OomKills::cached();
        let mut child = spawn(command).await?;
        let pid = child.id().ok_or_else(|| io::Error::other("ended during its start"))?;
        pids.insert(pid);
        let (sender, output) = mpsc::channel(256);
        if let Some(stdout) = child.stdout.take() {
            let sender = sender.clone();
            tokio::spawn(async move {
                let mut lines = Lines::new(stdout);
                while let Some(line) = lines.next().await {
                    let event = serde_json::from_str(&line)
                        .map(|event| TrainerOutput::Event(Box::new(event)));
                    if sender.send(event.unwrap_or(TrainerOutput::Line(line))).await.is_err() {
                        break;
                    }
                }
            });
        }
        if let Some(stderr) = child.stderr.take() {
            tokio::spawn(async move {
                let mut lines = Lines::new(stderr);
                while let Some(line) = lines.next().await {
                    if sender.send(TrainerOutput::Line(line)).await.is_err() {
                        break;
                    }
                }
            });
        }
        let stdin = child.stdin.take();
        Ok(Self { child, pid, stdin, output, pids: pids.clone(), oom_kills_before })
    }

    pub(crate) fn pid(&self) -> u32 {
        self.pid
    }

    /// Returns the peak GPU memory of the trainer, if the driver reported it.
    pub(crate) fn vram_bytes_peak(&self) -> Option<ByteSize> {
        self.pids.peak(self.pid)
    }

    /// Returns the next output, or `None` after both pipes are closed.
    pub(crate) async fn output(&mut self) -> Option<TrainerOutput> {
        self.output.recv().await
    }

    /// Returns the next output as `Ok`, or the exit status as `Err`, whichever comes first.
    pub(crate) async fn next(&mut self) -> Result<TrainerOutput, io::Result<ExitStatus>> {
        tokio::select! {
            biased;
            Some(output) = self.output.recv() => Ok(output),
            status = self.child.wait() => Err(status),
        }
    }

    /// Waits for the end of the process.
    pub(crate) async fn wait(&mut self) -> io::Result<ExitStatus> {
        self.child.wait().await
    }

    /// Asks the trainer to write a checkpoint and exit.
    pub(crate) async fn request_stop(&mut self) {
        if let Some(mut stdin) = self.stdin.take() {
            // The trainer may have ended already.
            let _ = stdin.write_all(format!("{STOP}\n").as_bytes()).await;
            self.stdin = Some(stdin);
        }
    }

    /// Kills the trainer and its child processes, and waits for its end.
    pub(crate) async fn kill(&mut self) {
        self.kill_group();
        let _ = self.child.kill().await;
    }

    /// Kills the process group. After the trainer was waited for, its process ID may be reused, so
    /// this does nothing.
    fn kill_group(&self) {
        if let Some(pid) = self.child.id().and_then(|pid| i32::try_from(pid).ok()) {
            let _ = killpg(Pid::from_raw(pid), Signal::SIGKILL);
        }
    }

    /// Returns whether the kernel has killed processes for lack of memory since the start.
    pub(crate) fn was_oom_killed(&self) -> bool {
        self.oom_kills_before.has_increased()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill_group();
        self.pids.remove(self.pid);
    }
}

type Job = Box<dyn FnOnce() + Send>;

/// Spawns a process from a thread that lives as long as this process. A trainer asks the kernel to
/// end it with its parent, and for the kernel the parent is the *thread* that spawned it. Threads
/// of the runtime may end earlier, except the main thread.
async fn spawn(mut command: Command) -> io::Result<Child> {
    if gettid() == Pid::this() {
        return command.spawn();
    }
    static SPAWNER: OnceLock<Option<std_mpsc::Sender<Job>>> = OnceLock::new();
    let spawner = SPAWNER.get_or_init(|| {
        let (jobs, inbox) = std_mpsc::channel::<Job>();
        let thread = thread::Builder::new().name("spawner".into());
        thread.spawn(move || inbox.iter().for_each(|job| job())).ok()?;
        Some(jobs)
    });
    let runtime = Handle::current();
    let (answer, spawned) = oneshot::channel();
    let job = Box::new(move || {
        let _within = runtime.enter();
        let _ = answer.send(command.spawn());
    });
    let handed_over = spawner.as_ref().is_some_and(|jobs| jobs.send(job).is_ok());
    if !handed_over {
        return Err(io::Error::other("cannot create a thread to start trainers"));
    }
    spawned.await.map_err(io::Error::other)?
}
