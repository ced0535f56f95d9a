//! Adapters of a frozen base model, and their files in PEFT's format.
//!
//! ```text
//!   AdapterConfig ─init──▶ Adapter ─Model::attach─▶ trainable tensors
//!                             ▲                              │ save
//!                             └───────load─── PEFT folder ◀──┘
//! ```
//!
//! This module creates, reads and writes adapters. An `AdapterSet` has their tensors by module.
//! `spec` determines which modules a configuration selects, and their sizes.

#[expect(clippy::module_inception, reason = "the file is named for the type it holds")]
pub mod adapter;
pub(crate) mod base;
mod copies;
pub(crate) mod disk;
mod divisors;
pub(crate) mod embedding;
pub(crate) mod experts;
mod file_layout;
mod fit;
pub(crate) mod ia3;
mod init;
mod initial_lora;
mod keys;
mod layer;
pub(crate) mod lora;
mod own_base;
mod parts;
mod placeholder;
mod separate_experts;
pub(crate) mod set;
mod token_rows;
pub(crate) mod tower_layers;
mod towers;

pub use adapter::Adapter;
pub(crate) use adapter::AdapterParts;
pub use disk::{config_of, load, load_shapes, trained_tensors, write};
pub(crate) use divisors::InputDivisors;
pub use fit::check_resizable;
pub(crate) use keys::{TensorKind, key, saved_module_key};
pub use layer::{Layer, LoraLayer, ScaleLayer};
pub use own_base::{MERGE_RECORD, OtherBase, load_for, require_own_base};
pub(crate) use set::tower;
pub use towers::Towers;
