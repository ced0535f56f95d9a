//! Adapters of PEFT as plain values: configuration, selection of modules, and layout on a model.
//!
//! ```text
//!   recipe ─▶ AdapterConfig ─layout(ModelSpec)─▶ AdapterLayout ─▶ estimate, engine
//!   adapter_config.json ─┘
//! ```

mod config;
pub mod copies;
mod kinds;
mod layout;
mod limits;
mod lint;
mod lint_base;
mod recipe;
mod remarks;
mod resolve;
mod saved;
mod spelling;
mod targets;
pub mod text_name;
pub mod tower;
mod unmatched;
mod vllm;

pub use config::AdapterConfig;
pub use layout::{AdaptedModule, AdapterLayout};
pub use lint::{Lint, Reader, has_classifier};
pub use lint_base::LintBase;
pub use spelling::Spelling;
pub use targets::{AdapterShape, AdapterTargets, ModuleKind, Pattern};
pub use unmatched::UnmatchedName;

pub use crate::expression::{Expression, TargetError};
