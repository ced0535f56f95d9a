//! A program that reads requests from stdin and writes replies to stdout, one line each.
//!
//! Each of its three pipes has a thread, so a full pipe never blocks the caller.

use std::env;
use std::ffi::OsStr;
use std::io::{self, BufRead, BufReader, PipeReader, Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender, TrySendError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use fleetune_spec::Notice;
use parking_lot::Mutex;

use super::copies::Copies;
use super::group::Group;
use super::project::PythonProject;
use super::protocol::{Call, POLL, REPLY_BYTES_MAX};
use super::python::{self, PythonFile};
use super::stderr::{self, Log, Stderr};
use crate::purpose::Purpose;
use crate::sandbox::parts::Parts;
use crate::sandbox::warnings::Warnings;
use crate::sandbox::{PythonSandbox, Sandboxed};
use crate::score::excerpt;

/// Longest wait for the last output of a program that has ended, and for the end of one that has
/// closed its output.
const GRACE: Duration = Duration::from_secs(2);

/// Program that runs from its first call until it fails or is dropped.
pub(crate) struct Program {
    /// Name in errors.
    name: String,
    launch: Launch,
    /// Receiver of what it prints.
    pub(crate) log: Option<Log>,
    /// Whether the reader of its errors has just seen that log.
    pub(crate) is_log_shown: bool,
    /// Returns advice for the cause of an error.
    pub(crate) hint: fn(&str) -> Option<&'static str>,
    purpose: Purpose,
    /// Requests that the program may leave unread.
    unread_max: usize,
    /// Warnings that the log has yet to get.
    warnings: Vec<String>,
    process: Option<Process>,
    /// Files of the user's own Python. Last field, so that they outlast the process.
    copies: Option<Copies>,
}

const ON_COPIES: &str = include_str!("../../python/on_copies.py");

enum Launch {
    Plain(Command),
    Sandboxed {
        script: &'static str,
        sandbox: PythonSandbox,
        parent: PathBuf,
        file: PythonFile,
        parts: Parts,
        warnings: Warnings,
    },
}

impl Program {
    /// Prepares a program to run in the absolute path `folder`.
    pub(super) fn new(args: &[impl AsRef<OsStr>], folder: &Path) -> Result<Self, String> {
        let (program, args) = args.split_first().ok_or("the command is empty")?;
        let is_path = program.as_ref().as_encoded_bytes().contains(&b'/');
        let path = if is_path { folder.join(program.as_ref()) } else { program.into() };
        let mut command = Command::new(&path);
        command.args(args).current_dir(folder);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        Ok(Self::of(path.display().to_string(), Launch::Plain(command)))
    }

    /// Prepares `script` to run the user's own `project` among copies of its files, without a sandbox.
    /// `python` starts in the recipe's `folder`, by which a shim such as pyenv's chooses the interpreter.
    pub(super) fn on_copies(
        python: &Path,
        script: &str,
        project: &PythonProject,
        folder: &Path,
    ) -> Result<Self, String> {
        let (copies, main) = Copies::of(project)?;
        let [option, start, script] = ["-c", ON_COPIES, script].map(Path::new);
        let args = [python, option, start, &copies.working_folder(), &copies.plan(), script, &main];
        Ok(Self {
            hint: python::own_hint,
            warnings: Vec::from_iter(project.forgotten_files()),
            copies: Some(copies),
            ..Self::new(&args, folder)?
        })
    }

    fn of(name: String, launch: Launch) -> Self {
        Self {
            name,
            launch,
            log: None,
            is_log_shown: false,
            hint: |_| None,
            purpose: Purpose::Rewards,
            unread_max: 2,
            warnings: Vec::new(),
            process: None,
            copies: None,
        }
    }

    /// Prepares `script` to run a Python file in a sandbox, whose folder will be in `parent`.
    pub(crate) fn sandboxed(
        script: &'static str,
        sandbox: PythonSandbox,
        parent: PathBuf,
        file: PythonFile,
        parts: Parts,
    ) -> Self {
        let (name, warnings) = (file.name.clone(), Warnings::default());
        let launch = Launch::Sandboxed { script, sandbox, parent, file, parts, warnings };
        Self { hint: python::sandbox_hint, ..Self::of(name, launch) }
    }

    /// Prepares the program to run tools, with up to `unread_max` requests on their way.
    pub(crate) fn serve_tools(&mut self, unread_max: usize) {
        (self.purpose, self.unread_max) = (Purpose::Tools, unread_max);
        match &mut self.launch {
            // As in a sandbox, the text of a set is then the same in each run.
            Launch::Plain(command) => _ = command.env("PYTHONHASHSEED", "0"),
            Launch::Sandboxed { warnings, .. } => *warnings = Warnings::new(Purpose::Tools),
        }
    }

    pub(super) fn hide_variables(&mut self, is_hidden: &impl Fn(&OsStr) -> bool) {
        let Launch::Plain(command) = &mut self.launch else { return };
        for (name, _) in env::vars_os().filter(|(name, _)| is_hidden(name)) {
            command.env_remove(name);
        }
    }

    fn start(&mut self) -> Result<Process, String> {
        Process::start(self).map_err(|error| {
            let place = match &self.launch {
                Launch::Plain(command) => command.get_current_dir().unwrap_or(Path::new(".")),
                Launch::Sandboxed { .. } => Path::new("the sandbox"),
            };
            format!("cannot start `{}` in {}: {error}", self.name, place.display())
        })
    }

    /// Returns the decoded reply, or `None` if the call was stopped.
    pub(crate) fn ask<T>(
        &mut self,
        call: &Call<'_>,
        decode: impl FnOnce(&str) -> Result<T, String>,
    ) -> Result<Option<T>, String> {
        let mut process = self.process.take().map_or_else(|| self.start(), Ok)?;
        let reply = process.exchange(call);
        self.log_warnings();
        match reply.and_then(|it| it.as_deref().map(decode).transpose()) {
            Ok(reply) => {
                // After a stop, its late reply would be taken for that of the next call.
                self.process = reply.is_some().then_some(process);
                Ok(reply)
            }
            Err(cause) => Err(self.failure(process, &cause)),
        }
    }

    /// Returns the way to send requests whose replies [`Self::next_line`] reads; `None` unless the
    /// program has answered [`Self::ask`].
    pub(crate) fn input(&self) -> Option<Input> {
        self.process.as_ref().map(|process| process.input.clone())
    }

    /// Returns the next line of the running program, or `None` if none comes within [`POLL`].
    pub(crate) fn next_line(&mut self) -> Result<Option<String>, String> {
        let mut process = self.process.take().ok_or("the program has ended")?;
        let line = process.next_line();
        self.log_warnings();
        match line {
            Ok(line) => {
                self.process = Some(process);
                Ok(line)
            }
            Err(cause) => Err(self.failure(process, &cause)),
        }
    }

    fn log_warnings(&mut self) {
        let Some(log) = &self.log else { return };
        // What a model's tools write is meant to vanish.
        if let (Some(copies), Purpose::Rewards) = (&mut self.copies, self.purpose) {
            copies.log = Some(log.clone());
        }
        if let Launch::Sandboxed { warnings, .. } = &self.launch {
            self.warnings.extend(warnings.take_new());
        }
        self.warnings.drain(..).for_each(|it| log(Notice::warning(it).to_string()));
    }

    /// Ends a process, and returns the message of its failure.
    fn failure(&self, process: Process, cause: &str) -> String {
        let hint = (self.hint)(cause).map(|hint| format!(" ({hint})")).unwrap_or_default();
        match process.last_words(self.is_log_shown).as_str() {
            "" => format!("`{}` {cause}{hint}", self.name),
            words => format!("`{}` {cause}{hint}; its stderr ends with:\n{words}", self.name),
        }
    }
}

/// Processes of a program. Dropping it kills them.
enum Running {
    Plain(Group),
    Sandboxed(Sandboxed),
}

impl Running {
    fn status(&mut self) -> Result<Option<ExitStatus>, String> {
        match self {
            Self::Plain(it) => it.program.try_wait().map_err(|error| format!("is lost: {error}")),
            Self::Sandboxed(it) => it.status(),
        }
    }
}

/// Thread that reads stderr. Dropping it waits for the last lines.
struct StderrReader(JoinHandle<()>);

impl Drop for StderrReader {
    fn drop(&mut self) {
        let killed = Instant::now();
        while !self.0.is_finished() && killed.elapsed() < GRACE {
            thread::sleep(POLL);
        }
    }
}

/// Way to the stdin of a running program.
#[derive(Clone)]
pub(crate) struct Input {
    requests: SyncSender<Arc<[u8]>>,
    stderr: Arc<Mutex<Stderr>>,
}

impl Input {
    /// Queues a line, for which the program may log anew. Its reader notices a program that has ended.
    pub(crate) fn send(&self, line: Arc<[u8]>) -> Result<(), String> {
        self.stderr.lock().begin_call();
        match self.requests.try_send(line) {
            Err(TrySendError::Full(_)) => Err("replies without reading its requests".into()),
            Ok(()) | Err(TrySendError::Disconnected(_)) => Ok(()),
        }
    }
}

/// Running program.
struct Process {
    /// First field, so that the program is killed before anything waits for its pipes.
    running: Running,
    input: Input,
    /// Lines of stdout, or the reason why there are no more.
    replies: Receiver<Result<String, String>>,
    _stderr_reader: StderrReader,
    has_replied: bool,
    /// Time at which the program ended or closed stdout.
    silent_since: Option<Instant>,
}

impl Process {
    fn start(program: &mut Program) -> io::Result<Self> {
        let log = program.log.clone();
        let ((mut stdin, stdout, printed), running) = match &mut program.launch {
            Launch::Plain(command) => {
                let mut group = Group::spawn(command)?;
                (group.take_pipes().ok_or(io::ErrorKind::BrokenPipe)?, Running::Plain(group))
            }
            Launch::Sandboxed { script, sandbox, parent, file, parts, warnings } => {
                let (sandboxed, pipes) =
                    sandbox.start(parent, script, (&file.name, &file.content), parts, warnings)?;
                (pipes, Running::Sandboxed(sandboxed))
            }
        };
        let (requests, lines) = mpsc::sync_channel::<Arc<[u8]>>(program.unread_max);
        // A failed write shows as the program's end or as a timeout.
        spawn(move || _ = lines.iter().try_for_each(|line| stdin.write_all(&line)))?;
        let (sender, replies) = mpsc::sync_channel(1);
        spawn(move || read_lines(stdout, &sender))?;
        let stderr = Arc::new(Mutex::new(Stderr::new(program.purpose)));
        let own = Arc::clone(&stderr);
        let reader = StderrReader(spawn(move || stderr::read(printed, &own, log.as_ref()))?);
        let input = Input { requests, stderr };
        Ok(Self {
            running,
            input,
            replies,
            _stderr_reader: reader,
            has_replied: false,
            silent_since: None,
        })
    }

    fn exchange(&mut self, call: &Call<'_>) -> Result<Option<String>, String> {
        if self.has_replied
            && let Ok(line) = self.replies.try_recv()
        {
            let line = excerpt(&line?);
            return Err(format!("wrote a second line for one request, {line}; log to stderr"));
        }
        // The queue is full only if the program replies without reading.
        _ = self.input.send(call.line.clone());
        while !(call.stop)() {
            if let Some(line) = self.next_line()? {
                return Ok(Some(line));
            }
            if self.silent_since.is_none() && call.time_left().is_zero() {
                return Err(format!(
                    "gave no reply within {:?}; raise `timeout`, or make it flush a line for each \
                     line that it reads",
                    call.timeout
                ));
            }
        }
        Ok(None)
    }

    /// Returns the next line, or `None` if none comes within [`POLL`] and more may come.
    fn next_line(&mut self) -> Result<Option<String>, String> {
        let is_closed = match self.replies.recv_timeout(POLL) {
            Ok(line) => {
                (self.has_replied, self.silent_since) = (true, None);
                return line.map(Some);
            }
            Err(error) => error == RecvTimeoutError::Disconnected,
        };
        let status = self.running.status()?;
        if is_closed || status.is_some() {
            let is_late = self.silent_since.get_or_insert_with(Instant::now).elapsed() > GRACE;
            if is_late || (is_closed && status.is_some()) {
                return Err(silence(status));
            }
            thread::sleep(POLL);
        }
        Ok(None)
    }

    /// Kills the program, and returns the end of its stderr, unless a shown log has all of it.
    fn last_words(self, is_log_shown: bool) -> String {
        let stderr = Arc::clone(&self.input.stderr);
        drop(self);
        let mut stderr = stderr.lock();
        if is_log_shown && !stderr.is_log_full() { String::new() } else { stderr.end() }
    }
}

fn silence(status: Option<ExitStatus>) -> String {
    match status {
        Some(status) if status.success() => {
            "ended without a reply; it must answer every line".into()
        }
        Some(status) => format!("ended with {status}"),
        None => "closed its stdout".into(),
    }
}

fn spawn(work: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
    thread::Builder::new().name("reward pipe".into()).spawn(work)
}

/// Sends each line that is not blank, until the output ends or nobody receives.
fn read_lines(stdout: PipeReader, lines: &SyncSender<Result<String, String>>) {
    let mut stdout = BufReader::new(stdout);
    loop {
        let mut bytes = Vec::new();
        let line = match stdout.by_ref().take(REPLY_BYTES_MAX + 1).read_until(b'\n', &mut bytes) {
            Ok(0) => return,
            Ok(count) if count as u64 > REPLY_BYTES_MAX => {
                Err(format!("wrote a line of more than {} MiB", REPLY_BYTES_MAX >> 20))
            }
            Ok(_) if bytes.trim_ascii().is_empty() => continue,
            Ok(_) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
            Err(error) => Err(format!("cannot be read: {error}")),
        };
        if lines.send(line).is_err() {
            return;
        }
    }
}
