//! Runner of Python tools on this machine: the threads and pipes around the scheduler.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use fleetune_spec::recipe::settings::tools::ToolSettings;
use fleetune_spec::{BasicError, Notice};
use parking_lot::{Condvar, Mutex};

use super::catalog::{Catalog, files_of};
use super::host::{DESCRIBER, Host, SCRIPT, log_of, sandbox_for};
use super::limits::RUNNING_CALLS_MAX;
use super::messages::{EpisodeId, ToolDescription, ToolReply, ToolRequest};
use super::scheduler::{Effect, Event, Fault, Scheduler};
use super::tasks::Report;
use super::toolbox::{ToolRunner, Toolbox};
use crate::externals::command::{Input, Program};
use crate::externals::stderr::Log;
use crate::externals::{absolute, own_program};
use crate::sandbox::parts::Parts;
use crate::score::failure;
use crate::{PythonFile, PythonSandbox};

/// Commands that a host may leave unread. A running call has at most two: its task and its end.
const UNREAD_COMMANDS_MAX: usize = 4 * RUNNING_CALLS_MAX;

/// Starts the tools of the user's own recipe, without a sandbox and as the user's own rewards start. The
/// recipe is in `working_folder`. `log` gets what the tools print.
///
/// # Errors
/// [`BasicError::Input`] if a file is missing or fails, or a tool has no schema.
pub fn own_tools(
    settings: &ToolSettings,
    working_folder: &Path,
    log: impl Fn(String) + Send + Sync + 'static,
) -> Result<Toolbox, BasicError> {
    let tools = stoppable_own_tools(settings, working_folder, log, &|| false)?;
    let description = tools.description.clone();
    Ok(Toolbox::new(Arc::new(tools), description, settings.iterations_max))
}

/// Starts the tools of the user's own recipe as [`own_tools`] does.
///
/// # Errors
/// As [`own_tools`], and soon after `stop` becomes true.
pub fn stoppable_own_tools(
    settings: &ToolSettings,
    working_folder: &Path,
    log: impl Fn(String) + Send + Sync + 'static,
    stop: &(dyn Fn() -> bool + Sync),
) -> Result<PythonTools, BasicError> {
    let folder = absolute(working_folder)?;
    let host = |file: &str| {
        let functions = settings.entries().map(|(_, tool)| &tool.function);
        let program = own_program(SCRIPT.as_str(), file, functions, &folder);
        let mut program = program.map_err(|cause| failure(&title_of(file), cause))?;
        program.is_log_shown = true;
        Ok(Host { file: file.into(), program, worker_bytes_max: None })
    };
    let hosts = files_of(settings).into_iter().map(host).collect::<Result<_, BasicError>>()?;
    PythonTools::start(settings, hosts, &(Arc::new(log) as Log), stop)
}

/// Starts the tools of somebody else's job. Each Python file is at `path_of` its name, and runs only
/// in a `sandbox` of its own, with copies of the `parts_of` its name in a folder below `scratch`.
///
/// # Errors
/// As [`stoppable_own_tools`], and without a sandbox.
pub fn job_tools(
    settings: &ToolSettings,
    path_of: &dyn Fn(&str) -> PathBuf,
    parts_of: &dyn Fn(&str) -> Parts,
    sandbox: Option<&PythonSandbox>,
    scratch: &Path,
    log: impl Fn(String) + Send + Sync + 'static,
    stop: &(dyn Fn() -> bool + Sync),
) -> Result<PythonTools, BasicError> {
    let owners = sandbox.ok_or_else(|| failure("tools", "the agent does not allow Python code"))?;
    let mut hosts = Vec::new();
    for file in files_of(settings) {
        let code = PythonFile::read(file, &path_of(file))?;
        log(format!(
            "tools use the recipe's {} (the hash of the content follows the #)",
            code.tag()
        ));
        let (sandbox, worker_bytes) = sandbox_for(owners, settings, file);
        let program =
            Program::sandboxed(SCRIPT.as_str(), sandbox, scratch.into(), code, parts_of(file));
        hosts.push(Host { file: file.into(), program, worker_bytes_max: Some(worker_bytes) });
    }
    PythonTools::start(settings, hosts, &(Arc::new(log) as Log), stop)
}

fn title_of(file: &str) -> String {
    format!("tools of {file}")
}

/// Running tools. Dropping them ends all their processes and removes their temporary files.
pub struct PythonTools {
    description: ToolDescription,
    shared: Arc<Shared>,
    readers: Vec<JoinHandle<()>>,
}

/// Way to a running host.
struct Link {
    file: String,
    input: Input,
    log: Log,
    hint: fn(&str) -> Option<&'static str>,
}

impl Link {
    fn with_hint(&self, cause: &str) -> String {
        (self.hint)(cause).map_or_else(|| cause.to_owned(), |hint| format!("{cause} ({hint})"))
    }
}

/// State that the callers share with the threads that read the hosts.
struct Shared {
    links: Vec<Link>,
    state: Mutex<State>,
    /// Signals a reply or a failure.
    changed: Condvar,
    has_ended: AtomicBool,
}

struct State {
    scheduler: Scheduler,
    /// Message of the first fault, after which nothing runs.
    failure: Option<String>,
}

impl PythonTools {
    fn start(
        settings: &ToolSettings,
        hosts: Vec<Host>,
        log: &Log,
        stop: &(dyn Fn() -> bool + Sync),
    ) -> Result<Self, BasicError> {
        let (mut described, mut links, mut programs) = (Vec::new(), Vec::new(), Vec::new());
        for mut host in hosts {
            let log = log_of(&host.file, Arc::clone(log));
            host.program.log = Some(Arc::clone(&log));
            host.program.serve_tools(UNREAD_COMMANDS_MAX);
            let started = host.start(settings, stop);
            let (tools, input) = started.map_err(|cause| failure(&title_of(&host.file), cause))?;
            described.push(tools);
            links.push(Link { file: host.file, input, log, hint: host.program.hint });
            programs.push(host.program);
        }
        let (catalog, description) =
            Catalog::new(settings, &described).map_err(|cause| failure("tools", cause))?;
        let scheduler = Scheduler::new(catalog, DESCRIBER + 1, Instant::now());
        let state = Mutex::new(State { scheduler, failure: None });
        let shared = Shared { links, state, changed: Condvar::new(), has_ended: false.into() };
        let mut tools = Self { description, shared: shared.into(), readers: Vec::new() };
        for (file, program) in programs.into_iter().enumerate() {
            let shared = Arc::clone(&tools.shared);
            let reader = thread::Builder::new().name("tools".into());
            let reader = reader.spawn(move || shared.read_host(file, program));
            tools.readers.push(reader.map_err(|it| BasicError::machine(format!("tools: {it}")))?);
        }
        Ok(tools)
    }

    /// Returns the schemas and the environment.
    #[must_use]
    pub fn description(&self) -> &ToolDescription {
        &self.description
    }

    /// Returns whether any of the user's code is running, which ends within its `timeout`.
    #[must_use]
    pub fn is_busy(&self) -> bool {
        let state = self.shared.state.lock();
        state.failure.is_none() && state.scheduler.is_busy()
    }
}

impl Shared {
    /// Passes on the lines of one host, and the time, until the tools end. Then ends the host.
    fn read_host(&self, file: usize, mut program: Program) {
        while !self.has_ended.load(Ordering::Relaxed) {
            let line = program.next_line();
            let report = line.as_ref().map_err(Clone::clone);
            match report.and_then(|line| line.as_deref().map(Report::parse).transpose()) {
                Ok(Some(report)) => self.handle(Event::Report(file, report)),
                Ok(None) => self.handle(Event::Time),
                Err(cause) => {
                    self.fail(&mut self.state.lock(), &title_of(&self.links[file].file), &cause);
                }
            }
        }
    }

    fn handle(&self, event: Event<'_>) {
        let mut state = self.state.lock();
        if state.failure.is_some() {
            return;
        }
        let effects = state.scheduler.handle(event, Instant::now());
        let notices = effects.and_then(|effects| self.send_commands(effects));
        match notices {
            Ok(notices) => {
                let has_reply = state.scheduler.has_reply();
                // A log may block.
                drop(state);
                for (file, notice) in notices {
                    let link = &self.links[file];
                    (link.log)(link.with_hint(&notice.to_string()).replace(char::is_control, " "));
                }
                if has_reply {
                    self.changed.notify_all();
                }
            }
            Err(Fault { file: Some(file), cause }) => {
                let link = &self.links[file];
                self.fail(&mut state, &title_of(&link.file), &link.with_hint(&cause));
            }
            Err(Fault { file: None, cause }) => self.fail(&mut state, "tools", &cause),
        }
    }

    /// Sends the commands among `effects` in their order, and returns the notices.
    fn send_commands(&self, effects: Vec<Effect>) -> Result<Vec<(usize, Notice)>, Fault> {
        let mut notices = Vec::new();
        for effect in effects {
            match effect {
                Effect::Send(file, command) => {
                    let sent = self.links[file].input.send(command.line());
                    sent.map_err(|cause| Fault { file: Some(file), cause })?;
                }
                Effect::Log(file, notice) => notices.push((file, notice)),
            }
        }
        Ok(notices)
    }

    fn fail(&self, state: &mut State, title: &str, cause: &str) {
        state.failure.get_or_insert_with(|| failure(title, cause).to_string());
        self.has_ended.store(true, Ordering::Relaxed);
        self.changed.notify_all();
    }
}

impl State {
    fn check(&self) -> Result<(), BasicError> {
        self.failure.as_ref().map_or(Ok(()), |message| Err(BasicError::input(message.clone())))
    }
}

impl ToolRunner for PythonTools {
    fn send(&self, episode: EpisodeId, request: ToolRequest) -> Result<(), BasicError> {
        self.shared.handle(Event::Request(episode, request));
        self.shared.state.lock().check()
    }

    fn receive(&self, wait: Duration) -> Result<Option<(EpisodeId, ToolReply)>, BasicError> {
        let mut state = self.shared.state.lock();
        let is_quiet = |state: &mut State| state.failure.is_none() && !state.scheduler.has_reply();
        self.shared.changed.wait_while_for(&mut state, is_quiet, wait);
        state.check()?;
        Ok(state.scheduler.take_reply())
    }
}

impl Drop for PythonTools {
    fn drop(&mut self) {
        self.shared.has_ended.store(true, Ordering::Relaxed);
        for reader in self.readers.drain(..) {
            // A panic of the thread was printed already.
            _ = reader.join();
        }
    }
}

impl fmt::Debug for PythonTools {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.shared.links.iter().map(|link| &link.file)).finish()
    }
}
