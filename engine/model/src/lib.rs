//! Decoder-only transformers: loading, the forward pass and a hand-written backward pass.
//!
//! ```text
//!   files ─▶ weights ─▶ Model { embed, blocks, norm, head }
//!                         │ forward_backward: one block at a time; each block keeps only the
//!                         ▼ activations that its backward pass needs
//!                      Trainable { value, grad } ─▶ optim, checkpoint
//! ```
//!
//! `fleetune_compute` has the operations, `fleetune_data` the micro-batches.
//!
//! | module | content |
//! |---|---|
//! | [`weights`] | files of a base model: reading, conversion, identity, saving |
//! | [`adapter`] | files of an adapter, and its computation in a linear layer |
//! | [`layers`] | embedding, attention, MLP and norms, with their backward passes |
//! | [`generate`] | sampling |

pub mod adapter;
mod attach;
mod context;
mod decoder;
pub mod generate;
mod graded;
mod head;
mod labelled;
mod layers;
mod load;
mod move_to_device;
mod noise;
mod random;
mod save;
mod score;
mod trainable;
mod weights;

pub use attach::Attached;
pub use decoder::Model;
pub use fleetune_compute::quant::{QuantizedMatrix, Weight};
pub use fleetune_compute::{EngineError, Result};
pub use graded::{Policy, TokenLogps};
pub use layers::cache::KvCache;
pub use noise::DropoutState;
pub use save::{save, save_adapter, save_plain_adapter};
pub use trainable::{Role, Trainable};
pub use weights::ends::{ends_of, name_ends, turn_end, unnamed_ends};
pub use weights::files::{TOKENIZER_FILES, copy_companion, files_of, has_weights, join_templates};
pub use weights::gguf::in_pairs;
pub use weights::gguf_names::gguf_name;
pub use weights::hold::weight as held_weight;
pub use weights::identity::ModelFingerprint;
pub use weights::save::save_surroundings;
pub use weights::shards::{Shards, read_all};
pub use weights::source::{EMBEDDING, HEAD, WeightFiles, expected, head_warning, spec_of};
pub use weights::tensor_file;
