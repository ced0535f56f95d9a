//! Errors of reading a model configuration.

use thiserror::Error;

/// Error for a model configuration that cannot be read.
#[derive(Debug, Error, PartialEq)]
pub enum ModelSpecError {
    /// The text is not a JSON object.
    #[error("config.json is not a JSON object: {0}")]
    Json(String),
    /// A key is missing or has an invalid value.
    #[error("{place}: key `{key}` {found}, expected {expected}")]
    Key {
        /// `config.json` or GGUF header.
        place: &'static str,
        /// Name of the key.
        key: String,
        /// Value found.
        found: String,
        /// Value expected.
        expected: &'static str,
    },
    /// The engine does not support the architecture.
    #[error("{place}: model type `{found}` is not supported, expected one of: {supported}")]
    Architecture {
        /// `config.json` or GGUF header.
        place: &'static str,
        /// Architecture found.
        found: String,
        /// Supported architectures.
        supported: String,
    },
    /// Sizes contradict one another.
    #[error("{place}: {why}")]
    Shape {
        /// `config.json` or GGUF header.
        place: &'static str,
        /// Description of the contradiction, with the values.
        why: String,
    },
}
