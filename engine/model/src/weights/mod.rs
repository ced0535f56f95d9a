//! Weights of a base model: files, formats, identity.
//!
//! ```text
//!   shards ─ checkpoint ─┬─ placement ─▶ WeightFiles ─ quantize ─▶ Weight ─▶ layers
//!                   gguf ─┘                                          └─ model_file ─▶ safetensors
//! ```

pub(crate) mod bitsandbytes;
pub(crate) mod checkpoint;
pub(crate) mod files;
pub(crate) mod fingerprint;
pub(crate) mod fp8;
pub(crate) mod gguf;
pub(crate) mod gguf_names;
pub(crate) mod integers;
pub(crate) mod mapped;
pub(crate) mod model_file;
pub(crate) mod modelopt;
pub(crate) mod mxfp4;
pub mod noise_files;
pub(crate) mod origin;
pub mod packed_copy;
mod part;
pub(crate) mod placement;
pub(crate) mod quantize;
pub(crate) mod quantized_base;
pub mod save;
pub(crate) mod shards;
pub(crate) mod slabs;
pub mod source;
pub(crate) mod stop_tokens;
pub(crate) mod stored;
pub mod tensor_file;
pub(crate) mod tower_files;
pub(crate) mod unread;
pub mod weight_files;
