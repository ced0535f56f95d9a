//! Configuration of a model, read from a Hugging Face `config.json` or a GGUF header.
//!
//! The module parses values only; callers read the files.
//!
//! ```text
//!   config.json ──hf_config──┐    ┌── families: properties and defaults of each architecture
//!                            ├─▶ ModelSpec ─▶ BlockSpec ─▶ Graph: modules and operations
//!   GGUF header ─gguf_config─┘                               └─▶ engine, adapters, exports, estimates
//! ```

mod block;
mod error;
pub mod families;
mod family;
mod family_keys;
mod features;
pub mod file_names;
mod frequencies;
mod gguf_config;
pub mod gpt_form;
pub mod graph;
mod hf_config;
mod hf_rope;
mod keys;
mod modules;
mod names;
mod ngram_hash;
pub mod original_model;
pub mod packed;
mod rope;
mod skipped;
mod spec;
mod stored;
#[cfg(test)]
mod tests;
mod text_config;
mod validate;

pub use block::{AttentionSpec, BlockSpec, FeedForward, KeyValues, Mixer};
pub use error::ModelSpecError;
pub use features::{
    AttentionFeatures, AttentionGate, DeltaNet, Experts, Features, Indexer, Mamba, MlpKind,
    Multipliers, NGrams, RecurrentMixer, SharedExpert, Streams,
};
pub use frequencies::Rope;
pub use keys::{CONFIG, object};
pub use modules::{EMBEDDING_MODULE, HEAD_MODULE, ModuleId, ModuleRole, ModuleSpec};
pub use ngram_hash::NGramHash;
pub use rope::RopeScaling;
pub use spec::{Activation, LayerType, ModelSpec, NormPlacement};
pub use stored::StoredWeights;
