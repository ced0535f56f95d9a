//! Process of a trainer: start, output, stop request and end. `crate::trainer` is the other side.

use std::ffi::OsString;
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::sync::{Arc, OnceLock, mpsc as std_mpsc};
use std::time::Instant;
use std::{io, thread};

use command_fds::{CommandFdExt, FdMapping};
use fleetune_compute::gpu::crashes::{CRASHED_KERNELS, crashed_kernels};
use fleetune_shared::{FailureKind, TrainerEvent};
use fleetune_system::is_main_thread;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tokio::io::AsyncWriteExt;
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_blocking;

use super::lines::{Lines, shortened};
use super::output::TrainerOutput;
use super::rewards::{RewardRelay, RewardSetup};
use super::tools::{ToolIntake, ToolRelay};
use crate::oom_kills::OomKills;
use crate::order::{
    BANNED, EventLine, REQUEST_BYTES_MAX, SCORE, STOP, TOOL_REQUEST_BYTES_MAX, TOOLS,
};
use crate::rlimits::{THREADS, thread_limit};

/// Parameters for starting a trainer.
pub(crate) struct Launch<'a> {
    pub(crate) program: &'a Path,
    pub(crate) order: &'a Path,
    pub(crate) folder: &'a Path,
    /// GPU that the trainer can see.
    pub(crate) gpu_uuid: Option<&'a str>,
    /// Rewards and tools that the trainer can ask for.
    pub(crate) rewards: Option<RewardSetup>,
}

/// Running trainer. Dropping it kills the process.
#[derive(Debug)]
pub(crate) struct Process {
    child: Child,
    pid: u32,
    /// Lines for stdin. A task writes them, so that a trainer that does not read blocks nothing.
    to_stdin: mpsc::Sender<String>,
    rewards: Option<RewardRelay>,
    tools: Option<ToolRelay>,
    output: mpsc::Receiver<TrainerOutput>,
    /// Number of processes killed for lack of memory before the start.
    oom_kills_before: OomKills,
}

impl Process {
    /// Starts a trainer that bans the crashed kernels which this process knows.
    pub(crate) async fn start(launch: &Launch<'_>) -> io::Result<Self> {
        let variables = vec![(CRASHED_KERNELS, crashed_kernels().join(",").into())];
        Self::start_with(launch, (Stdio::piped(), Vec::new()), variables).await
    }

    /// Starts a trainer with further `variables` and `descriptors`, and its own `stdin`. Unless that is a pipe,
    /// [`Self::request_stop`] does nothing.
    pub(super) async fn start_with(
        launch: &Launch<'_>,
        (stdin, descriptors): (Stdio, Vec<FdMapping>),
        variables: Vec<(&str, OsString)>,
    ) -> io::Result<Self> {
        let mut command = Command::new(launch.program);
        command.envs(variables);
        if !descriptors.is_empty() {
            command.fd_mappings(descriptors).map_err(io::Error::other)?;
        }
        Self::run(command, launch, stdin).await
    }

    /// Starts a child that gets none of the tokens in this process's environment.
    pub(crate) async fn start_without_secrets(launch: &Launch<'_>) -> io::Result<Self> {
        let mut command = Command::new(launch.program);
        let is_kept = |(name, _): &(OsString, _)| name == "LD_LIBRARY_PATH" || name == THREADS;
        command.env_clear().envs(std::env::vars_os().filter(is_kept));
        Self::run(command, launch, Stdio::piped()).await
    }

    async fn run(mut command: Command, launch: &Launch<'_>, stdin: Stdio) -> io::Result<Self> {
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
        let (sender, output) = mpsc::channel(256);
        let (to_stdin, input) = mpsc::channel(4);
        // With a queue of their own, the replies of tools never displace a stop request or scores.
        let (to_tool_pipe, tool_replies) = mpsc::channel(16);
        if let Some(stdin) = child.stdin.take() {
            tokio::spawn(write_lines([input, tool_replies], stdin));
        }
        let to_log = sender.clone();
        let log = move |message| {
            // Nobody reads after the attempt has ended.
            let _ = to_log.blocking_send(TrainerOutput::log(message));
        };
        let rewards =
            launch.rewards.clone().map(|it| RewardRelay::start(it, to_stdin.clone(), log));
        let rewards = rewards.transpose()?.flatten();
        let tools =
            launch.rewards.clone().map(|it| ToolRelay::new(it, to_tool_pipe, sender.clone()));
        if let Some(stdout) = child.stdout.take() {
            let requests = rewards.as_ref().map(RewardRelay::requests);
            let intake = tools.as_ref().map(ToolRelay::intake);
            tokio::spawn(read_stdout(stdout, sender.clone(), requests, intake));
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
        Ok(Self { child, pid, to_stdin, rewards, tools, output, oom_kills_before })
    }

    pub(crate) fn pid(&self) -> u32 {
        self.pid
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
    pub(crate) fn request_stop(&self) {
        // The trainer may have ended already.
        let _ = self.to_stdin.try_send(STOP.into());
        self.rewards.iter().for_each(RewardRelay::stop);
        self.tools.iter().for_each(ToolRelay::stop);
    }

    /// Returns the last time at which the trainer waited for external rewards or for tools.
    pub(crate) fn last_wait_for_programs(&self) -> Option<Instant> {
        let for_tools = self.tools.as_ref().and_then(ToolRelay::last_wait);
        self.rewards.as_ref().and_then(RewardRelay::last_wait).max(for_tools)
    }

    /// Ends the programs of the rewards and the tools, and waits for their end.
    pub(crate) async fn end_programs(&mut self) {
        let relays = (self.tools.take(), self.rewards.take());
        if relays.0.is_some() || relays.1.is_some() {
            // This fails only while the runtime ends, which drops the relays too.
            let _ = spawn_blocking(move || drop(relays)).await;
        }
    }

    /// Kills the trainer and its child processes, and waits for its end.
    pub(crate) async fn kill(&mut self) {
        self.kill_group();
        let _ = self.child.kill().await;
        self.end_programs().await;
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
    }
}

/// Writes the lines of two queues to a trainer, until it ends or the senders of the `first` are dropped.
async fn write_lines([mut first, mut second]: [mpsc::Receiver<String>; 2], mut stdin: ChildStdin) {
    loop {
        let line = tokio::select! {
            biased;
            line = first.recv() => line,
            Some(line) = second.recv() => Some(line),
        };
        let Some(line) = line else { break };
        if stdin.write_all((line + "\n").as_bytes()).await.is_err() {
            break;
        }
    }
}

/// Passes a trainer's events and lines to `output`, its requests for scores to `requests`, and those
/// for tools to `tools`.
async fn read_stdout(
    stdout: ChildStdout,
    output: mpsc::Sender<TrainerOutput>,
    requests: Option<std_mpsc::SyncSender<Vec<u8>>>,
    tools: Option<Arc<ToolIntake>>,
) {
    let mut lines = Lines::of_events(stdout);
    while let Some(line) = lines.next().await {
        let announced = |start, most| {
            line.strip_prefix(start)?.parse().ok().filter(|bytes: &usize| *bytes <= most)
        };
        if let Some(bytes) = announced(TOOLS, TOOL_REQUEST_BYTES_MAX.0 as usize)
            && let Some(tools) = tools.clone()
        {
            let Some(request) = lines.bytes(bytes).await else { break };
            // The wait keeps the requests in order, and only one of them in memory.
            let _ = spawn_blocking(move || tools.submit(&request)).await;
            continue;
        }
        if let Some((requests, bytes)) = requests.as_ref().zip(announced(SCORE, REQUEST_BYTES_MAX))
        {
            let Some(request) = lines.bytes(bytes).await else { break };
            // This fails after a stop, or if the trainer does not wait for its replies.
            let _ = requests.try_send(request);
            continue;
        }
        if output.send(parse_line(line)).await.is_err() {
            break;
        }
    }
}

/// Reads a line of a trainer's stdout that asks for nothing.
fn parse_line(line: String) -> TrainerOutput {
    let Ok(EventLine { mut event, needs_banned_kernel }) = serde_json::from_str(&line) else {
        return match line.strip_prefix(BANNED) {
            Some(list) => TrainerOutput::Banned(list.into()),
            None => TrainerOutput::Line(shortened(line)),
        };
    };
    if let TrainerEvent::Log { message } | TrainerEvent::Failed { message, .. } = &mut event {
        *message = shortened(std::mem::take(message));
    }
    match event {
        TrainerEvent::Failed { kind: FailureKind::Machine, message } if needs_banned_kernel => {
            TrainerOutput::NeedsBannedKernel(message)
        }
        event => TrainerOutput::Event(Box::new(event)),
    }
}

type Job = Box<dyn FnOnce() + Send>;

/// Spawns a process from a thread that lives as long as this process. A trainer asks the kernel to
/// end it with its parent, and for the kernel the parent is the *thread* that spawned it. Threads
/// of the runtime may end earlier, except the main thread.
async fn spawn(mut command: Command) -> io::Result<Child> {
    if is_main_thread() {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_stated_cause_makes_a_failure_a_ban() {
        let words = "this work needs the kernel `rope`, which is banned on this GPU";
        let failed = |kind, message: &str| TrainerEvent::Failed { kind, message: message.into() };
        let is_ban = |line| matches!(parse_line(line), TrainerOutput::NeedsBannedKernel(_));
        for (message, cause) in [("other words", true), (words, false)] {
            let event = failed(FailureKind::Machine, message);
            let line = EventLine { event, needs_banned_kernel: cause };
            let text = serde_json::to_string(&line).unwrap();
            assert_eq!(serde_json::from_str::<TrainerEvent>(&text).unwrap(), line.event);
            assert_eq!(is_ban(text), cause);
        }
    }
}
