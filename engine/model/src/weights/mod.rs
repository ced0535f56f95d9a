//! Weights of a base model: files, formats, identity.
//!
//! ```text
//!   safetensors │ GGUF ─▶ source::WeightFiles ─ quantize ─▶ Weight ─▶ layers
//!                                                            └─ save ─▶ safetensors
//! ```

pub(crate) mod bitsandbytes;
pub(crate) mod files;
pub(crate) mod fingerprint;
pub(crate) mod gguf;
pub(crate) mod gguf_names;
pub(crate) mod mapped;
pub(crate) mod origin;
pub(crate) mod quantize;
pub(crate) mod quantized_base;
pub(crate) mod save;
pub(crate) mod shards;
pub(crate) mod source;
pub(crate) mod stop_tokens;
pub(crate) mod stored;
pub mod tensor_file;
pub(crate) mod unread;
