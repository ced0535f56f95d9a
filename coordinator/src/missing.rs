//! Distinction between a missing file and one that cannot be read.

use std::io::{self, ErrorKind};

/// Returns `None` for a missing file, and keeps other errors.
pub(crate) fn found<T>(outcome: io::Result<T>) -> io::Result<Option<T>> {
    match outcome {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        outcome => outcome.map(Some),
    }
}
