//! Start of a host: the process that imports one file of tools, and forks its workers.

use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};

use fleetune_spec::Notice;
use fleetune_spec::abridge::abridged;
use fleetune_spec::recipe::settings::tools::{Tool, ToolSettings};
use parking_lot::Mutex;
use serde_json::json;

use super::limits::{
    ATTRIBUTES_BYTES_MAX, ENVIRONMENT_OPEN_FILES_MAX, ENVIRONMENT_TASKS_MAX, IMPORT_TIME_MAX,
    MEMORY_SHARES, RESULT_BYTES_MAX,
};
use super::tasks::{CAUSE_CHARS_MAX, Command, Described, Outcome, Report, Task, WorkerId};
use crate::externals::command::{Input, Program};
use crate::externals::protocol::Call;
use crate::externals::stderr::Log;
use crate::score::excerpt;
use crate::{PYTHON_SCRIPT, PythonSandbox};

/// Worker that describes a file's tools. The host itself never makes an environment, because all
/// workers would share what that opens.
pub(super) const DESCRIBER: WorkerId = 1;
/// Maximum size of an outcome. JSON may need six bytes for each byte of a result.
const OUTCOME_BYTES_MAX: u64 = 16 * RESULT_BYTES_MAX.0;

/// Source of the host, with all its modules.
pub(super) static SCRIPT: LazyLock<String> = LazyLock::new(|| {
    // Python reads a JSON list of strings as the same list.
    let sources = json!([
        ["reward", PYTHON_SCRIPT],
        ["tool_attributes", include_str!("../../python/tool_attributes.py")],
        ["tool_schema", include_str!("../../python/tool_schema.py")],
        ["tool_arguments", include_str!("../../python/tool_arguments.py")],
        ["tool_worker", include_str!("../../python/tool_worker.py")],
        ["tool_host", include_str!("../../python/tool_host.py")],
    ]);
    include_str!("../../python/tool_bundle.py").replacen("= []", &format!("= {sources}"), 1)
});

/// File of tools with its program, which has not started yet.
pub(super) struct Host {
    /// Path as the recipe has it.
    pub(super) file: String,
    pub(super) program: Program,
    /// Memory that a worker may add to that of the host; `None` outside a sandbox.
    pub(super) worker_bytes_max: Option<u64>,
}

/// Returns the environment if it is in `file`.
fn environment_in<'a>(settings: &'a ToolSettings, file: &str) -> Option<&'a Tool> {
    settings.environment.as_ref().filter(|tool| tool.function.file == file)
}

/// Returns the owner's sandbox with room for the workers of `file`, and the memory of one worker.
pub(super) fn sandbox_for(
    owners: &PythonSandbox,
    settings: &ToolSettings,
    file: &str,
) -> (PythonSandbox, u64) {
    let mut sandbox = owners.clone();
    if environment_in(settings, file).is_some() {
        sandbox.limits.tasks = ENVIRONMENT_TASKS_MAX;
        sandbox.limits.open_files = ENVIRONMENT_OPEN_FILES_MAX;
    }
    (sandbox, owners.limits.memory.0 / MEMORY_SHARES)
}

/// Returns the log of a `file`, in which each warning comes once although many workers print it.
pub(super) fn log_of(file: &str, log: Log) -> Log {
    let name = file.rsplit('/').next().unwrap_or(file).to_owned();
    // The limit of a program's log also limits this set.
    let warned = Mutex::new(BTreeSet::new());
    Arc::new(move |line: String| {
        if Notice::from_line(&line).as_warning().is_none() || warned.lock().insert(line.clone()) {
            log(format!("{name}: {line}"));
        }
    })
}

impl Host {
    /// Starts the program, and returns the file's tools and the way to send commands.
    pub(super) fn start(
        &mut self,
        settings: &ToolSettings,
        stop: &(dyn Fn() -> bool + Sync),
    ) -> Result<(Described, Input), String> {
        let is_here = |tool: &&Tool| tool.function.file == self.file;
        let timeouts =
            settings.entries().map(|(_, tool)| tool).filter(is_here).map(|it| it.timeout);
        let timeout = timeouts.fold(IMPORT_TIME_MAX, Ord::max);
        let functions = settings.functions.iter().filter(is_here);
        let functions = Vec::from_iter(functions.map(|tool| tool.function.name.as_str()));
        let factory = environment_in(settings, &self.file).map(|tool| tool.function.name.as_str());
        let limits = json!({
            "result_bytes_max": RESULT_BYTES_MAX.0,
            "attributes_bytes_max": ATTRIBUTES_BYTES_MAX.0,
            "outcome_bytes_max": OUTCOME_BYTES_MAX,
            "open_files": ENVIRONMENT_OPEN_FILES_MAX,
            "has_python_types": settings.has_python_types,
            "memory_bytes": self.worker_bytes_max,
        });
        let mut ask = |line| {
            let outcome = self.program.ask(&Call::new(line, 0, timeout, stop), first_outcome)?;
            outcome.ok_or_else(|| "the start was stopped".to_owned())
        };
        let loaded = ask(format!("{limits}\n").into_bytes().into())?;
        let task = Task::Describe { functions: &functions, factory };
        let described = ask(Command::Start(DESCRIBER, task.line()).line())?;
        match (loaded, described, self.program.input()) {
            (Outcome::Loaded, Outcome::Described(described), Some(input)) => {
                input.send(Command::End(DESCRIBER).line())?;
                Ok((described, input))
            }
            _ => Err("the file has written to the pipe of its results".into()),
        }
    }
}

/// Reads a line of a host that is starting.
fn first_outcome(line: &str) -> Result<Outcome, String> {
    match Report::parse(line)? {
        Report::Reply(_, text) => match serde_json::from_str(text) {
            Ok(Outcome::Error(cause)) => {
                Err(format!("failed: {}", abridged(&cause, CAUSE_CHARS_MAX)))
            }
            Ok(outcome) => Ok(outcome),
            Err(_) => Err(format!("replied {}, expected its tools", excerpt(text))),
        },
        Report::Ended(_, how) => {
            Err(format!("failed: the process that describes the tools {}", abridged(how, 100)))
        }
    }
}
