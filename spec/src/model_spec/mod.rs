//! Configuration of a model, read from a Hugging Face `config.json` or a GGUF header.
//!
//! The memory estimator of this crate and the model in `engine` are built from it. The module
//! parses values only; callers read the files.
//!
//! ```text
//!   config.json ──hf_config──┐    ┌── family: properties and defaults of each architecture
//!                            ├─▶ ModelSpec ──▶ engine, estimate
//!   GGUF header ─gguf_config─┘
//! ```

mod error;
mod family;
mod frequencies;
mod gguf_config;
mod hf_config;
mod hf_rope;
mod keys;
mod rope;
mod skipped;
mod spec;
mod stored;
#[cfg(test)]
mod tests;

pub use error::ModelSpecError;
pub use keys::CONFIG;
pub use keys::object;
pub use rope::RopeScaling;
pub use spec::{Activation, LayerType, ModelSpec, NormPlacement};
pub use stored::StoredWeights;
