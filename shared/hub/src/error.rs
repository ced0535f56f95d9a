//! Errors of the hub and of its cache.

use std::io;
use std::path::Path;

use fleetune_spec::BasicError;

/// Cause of a [`HubError`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HubErrorKind {
    /// No answer, or a connection that was cut.
    Unreachable,
    /// The hub answers that it cannot serve the request now.
    Busy,
    /// The repository is gated or private, or the token is invalid.
    Denied,
    /// The hub says that the repository, revision or file does not exist.
    NotFound,
    /// A file is not in the cache, and the hub may not be asked.
    NotCached,
    /// The answer or the repository cannot be used.
    Invalid,
    /// The cache cannot be written by this user.
    ReadOnly,
    /// Another error of a local file.
    Io,
    /// The observer ended the download.
    Stopped,
}

/// Error with advice. It never contains a token or a signed address.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct HubError {
    pub kind: HubErrorKind,
    pub message: String,
    /// Advice for the user.
    pub hint: Option<String>,
}

impl HubError {
    pub(crate) fn new(kind: HubErrorKind, message: impl Into<String>) -> Self {
        Self { kind, message: message.into(), hint: None }
    }

    /// Creates the error of a repository whose content cannot be used.
    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::new(HubErrorKind::Invalid, message)
    }

    pub(crate) fn hint(self, hint: impl Into<String>) -> Self {
        Self { hint: Some(hint.into()), ..self }
    }

    /// Returns a function that converts the errors of the file `path`.
    pub(crate) fn io(path: &Path) -> impl Fn(io::Error) -> Self {
        move |error| {
            let message = format!("{}: {error}", path.display());
            match error.kind() {
                io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => {
                    Self::new(HubErrorKind::ReadOnly, message)
                        .hint("HF_HUB_CACHE names a cache folder that you can write to")
                }
                _ => Self::new(HubErrorKind::Io, message),
            }
        }
    }
}

impl From<BasicError> for HubError {
    fn from(error: BasicError) -> Self {
        Self::invalid(error.to_string())
    }
}

/// Returns `None` if a file does not exist. Any other error remains one.
pub(crate) fn if_present<T>(path: &Path, result: io::Result<T>) -> crate::Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(HubError::io(path)(error)),
    }
}
