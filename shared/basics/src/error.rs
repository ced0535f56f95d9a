//! Errors that every part of the engine can have.

use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use thiserror::Error;

/// Cause of a failed attempt. It decides whether the job is tried again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FailureKind {
    /// The recipe, data, model or template is invalid. Another attempt would fail in the same way.
    Input,
    /// The job needs more memory than the GPU, or its declared size, provides.
    OutOfMemory,
    /// The loss was NaN or infinite.
    Diverged,
    /// The agent's machine failed (disk, process, driver), or the trainer has a defect.
    Machine,
    /// The trainer made no progress and was stopped.
    Hung,
}

/// An invalid input, a failed file operation, a fault of the machine or a defect.
#[derive(Debug, Error)]
pub enum BasicError {
    /// Recipe, data, model, tokenizer or template is invalid. The text has the place, the value
    /// found, the value expected and the remedy.
    #[error("{0}")]
    Input(String),
    /// The machine is at fault: a GPU that does not answer, a file that changed on disk. Another
    /// attempt may succeed.
    #[error("{0}")]
    Machine(String),
    /// A defect of this program, such as a tensor of the wrong shape in a kernel. Never for
    /// mistakes of the user.
    #[error("internal error: {0}; please report it")]
    Internal(String),
    /// A file operation failed.
    #[error("{}: {source}", path.display())]
    Io {
        /// File or folder of the operation.
        path: PathBuf,
        /// Error of the operating system.
        source: io::Error,
    },
}

impl BasicError {
    /// Returns an error for an invalid input by the user.
    pub fn input(text: impl Into<String>) -> Self {
        Self::Input(text.into())
    }

    /// Returns an error for a fault of the machine, see [`Self::Machine`].
    pub fn machine(text: impl Into<String>) -> Self {
        Self::Machine(text.into())
    }

    /// Returns an error for a defect of this program, see [`Self::Internal`].
    pub fn internal(text: impl Into<String>) -> Self {
        Self::Internal(text.into())
    }

    /// Returns an IO error with its file.
    #[must_use]
    pub fn io(path: &Path, source: io::Error) -> Self {
        Self::Io { path: path.to_owned(), source }
    }

    /// Puts `place` before the text of an invalid input. Other errors stay as they are.
    #[must_use]
    pub fn at(self, place: impl Display) -> Self {
        match self {
            Self::Input(text) => Self::Input(format!("{place}: {text}")),
            other => other,
        }
    }

    /// Returns the kind of failure, which decides whether another attempt is made.
    #[must_use]
    pub fn kind(&self) -> FailureKind {
        match self {
            Self::Input(_) => FailureKind::Input,
            Self::Machine(_) | Self::Internal(_) | Self::Io { .. } => FailureKind::Machine,
        }
    }
}
