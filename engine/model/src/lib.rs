//! Decoder-only transformers: loading, the forward pass and a hand-written backward pass.
//!
//! ```text
//!   files ─▶ weights ─▶ Model { base, adapter, graph }
//!                         │ forward_backward: one block at a time; each block keeps only the
//!                         ▼ activations that its backward pass needs
//!                      Trainable { value, grad } ─▶ optim, checkpoint
//! ```
//!
//! `fleetune_compute` has the operations, `fleetune_data` the micro-batches.
//!
//! | module | content |
//! |---|---|
//! | `weights` | files of a base model: reading, conversion, identity, saving |
//! | [`adapter`] | files of an adapter, and its computation in a linear layer |
//! | `base`, `parameters` | the tensors of each module, and those of an adapter in their place |
//! | `graph` | the forward, backward and decoding pass over the operations of all blocks |
//! | `input`, `images` | embeddings and positions of a pass, and what images change in them |
//! | `layers` | the operations that have weights or state |
//! | `frozen_tower`, `tower` | the weights of a vision tower, and its passes |
//! | [`decode`] | batched decoding: queue, paged KV cache, sampling |
//! | [`generate`] | texts and conversations on top of it |
//! | [`reference`] | logits by candle-transformers, for comparison |

pub mod adapter;
mod attach;
mod base;
mod batch;
mod context;
pub mod decode;
pub mod decoder;
pub mod documented_limits;
pub mod encoder;
mod final_norm;
mod frozen_tower;
pub mod generate;
mod graph;
mod head;
mod images;
mod input;
pub mod input_gradient;
mod labelled;
mod layers;
mod learning_tower;
pub mod load;
pub mod log_probs;
mod move_to_device;
mod noise;
mod offload;
mod patches;
pub mod policy;
mod random;
pub mod reference;
mod resident;
mod save;
pub mod score;
mod slot;
mod streaming;
mod terms;
mod tower;
pub mod train_tower;
mod trainable;
mod untrained;
pub mod weights;
mod whole_reward_model;

use adapter::set::parameters;
pub use attach::{Attached, attach_reads, selected_tensors, unfrozen_tensors, unmatched_patterns};
pub use decode::KvCache;
pub use decoder::Model;
pub use fleetune_compute::quant::{QuantizedMatrix, Weight};
pub use fleetune_compute::{EngineError, Result};
pub use log_probs::{Policy, TokenLogps};
pub use noise::DropoutState;
pub use policy::{PolicyGradient, PolicyTokens};
pub use save::{
    mark_as_classifier, save, save_adapter, save_checkpoint, save_plain_adapter,
    saves_canonical_tensors,
};
pub use score::check_score;
pub use slot::AdapterSlot;
pub use trainable::{Role, Trainable};
pub use weights::files::{copy_companion, files_of, has_weights, join_templates};
pub use weights::fingerprint::ModelFingerprint;
pub use weights::model_file::ModelFile;
pub use weights::modelopt::refuse_modelopt;
pub use weights::origin::weight_file_sizes;
pub use weights::quantize::read_weight;
pub use weights::quantized_base::write_quantized_base;
pub use weights::save::save_config_and_tokenizer;
pub use weights::shards::{Shards, read_all};
pub use weights::source::{
    EMBEDDING, HEAD, SCORE, expected_tensors, head_warning, integer_settings, refuse_classifier,
    spec_of,
};
pub use weights::stop_tokens::{
    missing_stop_tokens, stop_tokens_of, stop_tokens_warning, turn_end, write_stop_tokens,
};
pub use weights::tensor_file;
pub use weights::weight_files::WeightFiles;
pub use whole_reward_model::WholeRewardModel;
