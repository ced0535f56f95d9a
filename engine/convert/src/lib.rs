//! Merged models, combined adapters, and GGUF files of both.

pub mod change;
pub mod export;
pub mod merge;
pub mod vocabulary;

pub use fleetune_compute::{EngineError, Result};
