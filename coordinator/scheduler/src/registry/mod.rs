//! The leader's decisions about registered models, and views of them.
//!
//! ```text
//!   State + versions ──▶ removal       what a removal frees, or the work that forbids it
//!   State + weights ───▶ evaluations   jobs whose scores belong to a version
//!   State + inputs ────▶ prompts       hashes of prompts that a new version keeps
//!   two evaluations ───▶ gate          whether a version may take an alias
//!   Registry ──────────▶ views         lists, and one model with its versions
//!   Registry + name, revision ──▶ repo files for the hub's clients
//! ```
//!
//! `crate::state::registry` stores the models.

pub mod disclosure;
pub mod evaluations;
pub mod gate;
pub mod prompts;
pub mod removal;
pub mod repo;
pub mod views;
