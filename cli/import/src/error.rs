//! Errors of a translation.

use std::io;
use std::path::PathBuf;

use fleetune_compute::EngineError;
use fleetune_shared::recipe::RecipeError;
use thiserror::Error;

/// Error for a config that gives no recipe.
#[derive(Debug, Error)]
#[error("{cause}")]
pub struct ImportError {
    /// Reason for the failure.
    pub cause: Box<Cause>,
    /// Remedy, unless the cause names one.
    pub hint: Option<String>,
}

/// Kind of an [`ImportError`].
#[derive(Debug, Error)]
pub enum Cause {
    /// The config cannot be translated.
    #[error("{0}")]
    Config(String),
    /// The caller's options do not fit the config.
    #[error("{0}")]
    Usage(String),
    /// A file that the config names cannot be read.
    #[error("{}: {}", .0.display(), .1)]
    Io(PathBuf, io::Error),
    /// The translation is no valid recipe.
    #[error(transparent)]
    Recipe(RecipeError),
    /// The engine cannot train the translation.
    #[error(transparent)]
    Engine(EngineError),
}

impl ImportError {
    pub(crate) fn new(cause: Cause) -> Self {
        Self { cause: Box::new(cause), hint: None }
    }

    pub(crate) fn config(message: String) -> Self {
        Self::new(Cause::Config(message))
    }

    pub(crate) fn hint(self, hint: impl Into<String>) -> Self {
        Self { hint: Some(hint.into()), ..self }
    }
}

impl From<RecipeError> for ImportError {
    fn from(error: RecipeError) -> Self {
        Self::new(Cause::Recipe(error))
    }
}

impl From<EngineError> for ImportError {
    fn from(error: EngineError) -> Self {
        Self::new(Cause::Engine(error))
    }
}
