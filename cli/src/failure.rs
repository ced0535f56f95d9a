//! Errors of commands, with a code for scripts, a message and a hint.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::ExitCode;

use fleetune_agent::ChildExit;
use fleetune_compute::EngineError;
use fleetune_import::{Cause, ImportError};
use fleetune_model::generate::errors::without_training_advice;
use fleetune_proto::ClientError;
use fleetune_shared::BasicError;
use fleetune_shared::recipe::RecipeError;
use fleetune_shared::registry::ModelNameError;
use fleetune_shared::{FailureKind, JobRefError};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};

/// Exit status of a refused agent or a removed coordinator (`EX_CONFIG` in `sysexits.h`).
pub(crate) const REFUSED: u8 = 78;

/// Exit status if a version does not pass the gate of an alias.
pub(crate) const NOT_PROMOTED: u8 = 3;

// Hints of recipe errors for scripts. `key_hint` replaces them for people.
pub(crate) const ALL_KEYS_HINT: &str = "`fleetune schema` lists every key";
pub(crate) const MISSING_KEY_HINT: &str = "add it to the recipe";
pub(crate) const VALUES_HINT: &str = "`fleetune schema` lists the valid values of each key";

#[derive(Debug)]
pub(crate) enum Failure {
    /// An error with a report for the user.
    Error(Box<Report>),
    /// The user pressed Ctrl-C. The text describes what continues or was saved.
    Interrupted(Option<String>),
    /// The reader of stdout closed it, so no message can be shown.
    PipeClosed,
    /// Only an exit status, because everything has been printed already.
    Status(ExitCode),
}

/// Content of an error message.
#[derive(Debug)]
pub(crate) struct Report {
    pub(crate) code: &'static str,
    pub(crate) message: String,
    pub(crate) hint: Option<String>,
    pub(crate) status: u8,
    pub(crate) detail: Option<Detail>,
}

/// Structured details of an error, such as the fit on each GPU.
#[derive(Debug)]
pub(crate) struct Detail {
    pub(crate) text: String,
    pub(crate) key: &'static str,
    pub(crate) json: Value,
}

impl Failure {
    pub(crate) fn new(code: &'static str, message: impl Into<String>) -> Self {
        let message = message.into();
        Self::Error(Box::new(Report { code, message, hint: None, status: 1, detail: None }))
    }

    pub(crate) fn usage(message: &str) -> Self {
        Self::new("usage", message).status(2)
    }

    pub(crate) fn status(mut self, status: u8) -> Self {
        if let Self::Error(report) = &mut self {
            report.status = status;
        }
        self
    }

    pub(crate) fn hint(mut self, hint: impl Into<String>) -> Self {
        if let Self::Error(report) = &mut self {
            report.hint = Some(hint.into());
        }
        self
    }

    pub(crate) fn is_out_of_memory(&self) -> bool {
        matches!(self, Self::Error(report) if report.code == "out_of_memory")
    }

    /// Appends the part of the work that the error is about, such as a trial.
    pub(crate) fn within(self, part: &str) -> Self {
        self.reworded(|message| format!("{message} ({part})"))
    }

    /// Replaces the message of an error by what `change` makes of it.
    pub(crate) fn reworded(mut self, change: impl FnOnce(&str) -> String) -> Self {
        if let Self::Error(report) = &mut self {
            report.message = change(&report.message);
        }
        self
    }

    pub(crate) fn detail(mut self, text: String, key: &'static str, json: Value) -> Self {
        if let Self::Error(report) = &mut self {
            report.detail = Some(Detail { text, key, json });
        }
        self
    }

    pub(crate) fn io(path: &Path, error: &std::io::Error) -> Self {
        let failure = Self::new("io", format!("{}: {error}", path.display()));
        match error.kind() {
            std::io::ErrorKind::NotFound => failure.hint("check the path"),
            _ => failure,
        }
    }
}

impl Failure {
    /// Converts the failure of a trainer.
    pub(crate) fn from_trainer(kind: FailureKind, message: String) -> Self {
        let code = match kind {
            FailureKind::Input => "input",
            FailureKind::OutOfMemory => "out_of_memory",
            FailureKind::Diverged => "diverged",
            FailureKind::Machine => "machine",
            FailureKind::Hung => "hung",
        };
        Self::new(code, message)
    }

    /// Converts the end of a child process that ran this command. A child that exits has printed
    /// its own error.
    pub(crate) fn from_child(exit: ChildExit) -> Self {
        match exit {
            ChildExit::Exited(status) => Self::Status(ExitCode::from(status)),
            ChildExit::Ended(signal) if signal.as_str() == "SIGINT" => Self::Interrupted(None),
            ChildExit::Ended(signal) => {
                let message = format!("the command was ended by {signal}");
                Self::new("machine", message)
                    .hint("if it has submitted jobs, `fleetune job list` shows those that continue")
            }
            ChildExit::OutOfMemory => {
                let message = "the process that read the files asked for more memory than this \
                               machine has or grants, and was ended";
                Self::new("out_of_memory", message).hint(
                    "the line above says how much; use a machine with more memory, and only files \
                     whose origin you trust. If it does not mention memory, please report it",
                )
            }
        }
    }
}

/// A command that fails prints one object.
#[derive(Serialize, JsonSchema)]
pub(crate) struct FailureJson<'a> {
    error: ErrorJson<'a>,
}

#[derive(Serialize, JsonSchema)]
struct ErrorJson<'a> {
    /// [The kind of error](#error-codes).
    code: &'a str,
    /// `message`, `hint`: What went wrong, and what to do or `null`.
    ///
    /// `refused`: For jobs that fit no GPU, a list with the `name` and
    /// [the numbers](#why-a-job-waits) of each.
    ///
    /// `commands`: For data that `init` can read in several ways, the complete command for each.
    message: &'a str,
    hint: Option<&'a str>,
    #[serde(flatten)]
    detail: BTreeMap<&'a str, &'a Value>,
}

impl Report {
    pub(crate) fn json(&self) -> Value {
        let Self { code, message, hint, detail, .. } = self;
        let detail = detail.iter().map(|it| (it.key, &it.json)).collect();
        json!(FailureJson { error: ErrorJson { code, message, hint: hint.as_deref(), detail } })
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        let failure = Self::new(error.code.as_str(), error.message);
        match error.hint {
            Some(hint) => failure.hint(hint),
            None => failure,
        }
    }
}

impl From<JobRefError> for Failure {
    fn from(error: JobRefError) -> Self {
        Self::usage(&error.to_string())
    }
}

impl From<ModelNameError> for Failure {
    fn from(error: ModelNameError) -> Self {
        Self::usage(&error.to_string())
    }
}

impl From<RecipeError> for Failure {
    fn from(error: RecipeError) -> Self {
        let hint = match &error {
            RecipeError::UnknownKeys(_) => ALL_KEYS_HINT,
            RecipeError::Missing { .. } => MISSING_KEY_HINT,
            _ => VALUES_HINT,
        };
        Self::new("recipe", error.to_string()).hint(hint)
    }
}

impl From<ImportError> for Failure {
    fn from(error: ImportError) -> Self {
        let failure = match *error.cause {
            Cause::Usage(message) => Self::usage(&message),
            Cause::Io(path, error) => Self::io(&path, &error),
            Cause::Recipe(error) => error.into(),
            Cause::Engine(error) => error.into(),
            other => Self::new("recipe", other.to_string()),
        };
        error.hint.into_iter().fold(failure, Self::hint)
    }
}

impl From<BasicError> for Failure {
    fn from(error: BasicError) -> Self {
        let code = match error {
            BasicError::Input(_) => "input",
            BasicError::Io { .. } => "io",
            BasicError::Machine(_) => "machine",
            BasicError::Internal(_) => "internal",
        };
        Self::new(code, error.to_string())
    }
}

impl From<EngineError> for Failure {
    fn from(error: EngineError) -> Self {
        let code = match error {
            EngineError::Basic(error) => return error.into(),
            EngineError::OutOfMemory { .. }
            | EngineError::GpuFull { .. }
            | EngineError::ReservationFull { .. } => "out_of_memory",
            EngineError::Diverged { .. } => "diverged",
            EngineError::Stopped { .. } => return Self::Interrupted(Some(error.to_string())),
            EngineError::Gpu(_) | EngineError::Tensor(_) => "internal",
        };
        // Each command knows its own remedies for a lack of memory.
        Self::new(code, without_training_advice(&error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signal_ends_the_command_and_not_its_jobs() {
        let failure = Failure::from_child(ChildExit::Ended("SIGTERM".parse().unwrap()));
        let Failure::Error(report) = failure else { panic!("expected an error") };
        assert_eq!(report.code, "machine");
        assert_eq!(report.message, "the command was ended by SIGTERM");
        assert!(report.hint.unwrap().contains("`fleetune job list`"));
    }
}
