//! Merged models, combined adapters, and GGUF files of both.

mod change;
mod compat;
pub mod export;
#[doc(hidden)]
pub mod internal;
pub mod merge;
mod vocabulary;

pub use fleetune_compute::{EngineError, Result};
pub use vocabulary::add_tokens;
