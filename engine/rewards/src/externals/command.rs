//! A program that reads requests from stdin and writes replies to stdout, one line each.
//!
//! Each of its three pipes has a thread, so a full pipe never blocks the caller.

use std::collections::VecDeque;
use std::env;
use std::ffi::OsStr;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::path::Path;
use std::process::{ChildStdout, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender, SyncSender};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use fleetune_spec::Scores;
use parking_lot::Mutex;

use super::group::Group;
use super::protocol::{Call, POLL, REPLY_BYTES_MAX, decode};
use crate::score::excerpt;

/// Bytes at the end of stderr that an error shows.
const STDERR_BYTES: usize = 2000;
/// Longest wait for the last output of a program that has ended, and for the end of one that has
/// closed its output.
const GRACE: Duration = Duration::from_secs(2);

/// Program that runs from its first call until it fails or is dropped.
pub(super) struct Program {
    command: Command,
    process: Option<Process>,
}

impl Program {
    /// Prepares a program to run in the absolute path `folder`.
    pub(super) fn new(args: &[String], folder: &Path) -> Result<Self, String> {
        let (program, args) = args.split_first().ok_or("the command is empty")?;
        let path = if program.contains('/') { folder.join(program) } else { program.into() };
        let mut command = Command::new(path);
        command.args(args).current_dir(folder);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        Ok(Self { command, process: None })
    }

    pub(super) fn hide_variables(&mut self, is_hidden: &impl Fn(&OsStr) -> bool) {
        for (name, _) in env::vars_os().filter(|(name, _)| is_hidden(name)) {
            self.command.env_remove(name);
        }
    }

    /// Returns the scores, or `None` if the call was stopped.
    pub(super) fn score(&mut self, call: &Call<'_>) -> Result<Option<Scores>, String> {
        let program = Path::new(self.command.get_program()).display().to_string();
        let mut process = match self.process.take() {
            Some(process) => process,
            None => Process::start(&mut self.command).map_err(|error| {
                let folder = self.command.get_current_dir().unwrap_or(Path::new(".")).display();
                format!("cannot start `{program}` in {folder}: {error}")
            })?,
        };
        match process.exchange(call) {
            Ok(Some(scores)) => {
                self.process = Some(process);
                Ok(Some(scores))
            }
            // Its late reply would be taken for that of the next call.
            Ok(None) => Ok(None),
            Err(cause) => Err(match process.last_words().as_str() {
                "" => format!("`{program}` {cause}"),
                words => format!("`{program}` {cause}; its stderr ends with:\n{words}"),
            }),
        }
    }
}

/// Running program.
struct Process {
    group: Group,
    requests: Sender<Arc<[u8]>>,
    /// Lines of stdout, or the reason why there are no more.
    replies: Receiver<Result<String, String>>,
    stderr_end: Arc<Mutex<VecDeque<u8>>>,
    stderr_reader: JoinHandle<()>,
    has_replied: bool,
}

impl Process {
    fn start(command: &mut Command) -> io::Result<Self> {
        let mut group = Group::spawn(command)?;
        let child = &mut group.program;
        let pipes = (child.stdin.take(), child.stdout.take(), child.stderr.take());
        let (Some(mut stdin), Some(stdout), Some(stderr)) = pipes else {
            return Err(io::ErrorKind::BrokenPipe.into());
        };
        let (requests, lines) = mpsc::channel::<Arc<[u8]>>();
        // A failed write shows as the program's end or as a timeout.
        spawn(move || _ = lines.iter().try_for_each(|line| stdin.write_all(&line)))?;
        let (sender, replies) = mpsc::sync_channel(1);
        spawn(move || read_lines(stdout, &sender))?;
        let stderr_end = Arc::new(Mutex::new(VecDeque::new()));
        let end = stderr_end.clone();
        let stderr_reader = spawn(move || keep_end(stderr, &end))?;
        Ok(Self { group, requests, replies, stderr_end, stderr_reader, has_replied: false })
    }

    fn exchange(&mut self, call: &Call<'_>) -> Result<Option<Scores>, String> {
        if self.has_replied
            && let Ok(line) = self.replies.try_recv()
        {
            let line = excerpt(&line?);
            return Err(format!("wrote a second line for one request, {line}; log to stderr"));
        }
        _ = self.requests.send(call.line.clone());
        // Time at which the program ended or closed stdout.
        let mut silent_since = None;
        while !(call.stop)() {
            let is_closed = match self.replies.recv_timeout(POLL) {
                Ok(line) => {
                    self.has_replied = true;
                    return decode(&line?, call.answers).map(Some);
                }
                Err(error) => error == RecvTimeoutError::Disconnected,
            };
            let status =
                self.group.program.try_wait().map_err(|error| format!("is lost: {error}"))?;
            if is_closed || status.is_some() {
                let is_late = silent_since.get_or_insert_with(Instant::now).elapsed() > GRACE;
                if is_late || (is_closed && status.is_some()) {
                    return Err(silence(status));
                }
                thread::sleep(POLL);
            } else if call.time_left().is_zero() {
                return Err(format!(
                    "gave no reply within {:?}; raise `timeout`, or make it flush a line for each \
                     line that it reads",
                    call.timeout
                ));
            }
        }
        Ok(None)
    }

    /// Kills the program, and returns the end of its stderr.
    fn last_words(mut self) -> String {
        self.group.kill();
        let killed = Instant::now();
        while !self.stderr_reader.is_finished() && killed.elapsed() < GRACE {
            thread::sleep(POLL);
        }
        String::from_utf8_lossy(self.stderr_end.lock().make_contiguous()).trim().to_owned()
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
fn read_lines(stdout: ChildStdout, lines: &SyncSender<Result<String, String>>) {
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

/// Reads `stderr` to its end, and keeps the last [`STDERR_BYTES`] in `end`.
fn keep_end(mut stderr: impl Read, end: &Mutex<VecDeque<u8>>) {
    let mut buffer = [0; 8192];
    loop {
        let count = match stderr.read(&mut buffer) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Ok(0) | Err(_) => return,
            Ok(count) => count,
        };
        let mut end = end.lock();
        end.extend(&buffer[..count]);
        let excess = end.len().saturating_sub(STDERR_BYTES);
        end.drain(..excess);
    }
}
