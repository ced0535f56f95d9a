//! Reasons why new work is invalid.

use thiserror::Error;

/// Error of a job, a sweep or a pipeline, with a message that names it.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum AdmitError {
    /// It could not run as its recipe says.
    #[error("{0}")]
    Invalid(String),
    /// It has too many files or stages.
    #[error("{0}")]
    TooLarge(String),
}

/// Returns an error if there are more than `most` input files.
pub(super) fn limit_files(found: usize, most: usize) -> Result<(), AdmitError> {
    if found > most {
        return Err(AdmitError::TooLarge(format!("{found} input files, expected at most {most}")));
    }
    Ok(())
}
