//! Rewards: what turns the answers of a generation into scores.
//!
//! ```text
//!                   ┌─▶ Builtins   pure functions, in the trainer        ─┐
//!   RewardRequest ──┤                                                     ├─▶ Scores
//!                   └─▶ Externals  programs and servers, outside of it   ─┘
//! ```
//!
//! A reward that fails gives an error, never a score. Reward models belong to the engine.
//! An agent runs the Python files of jobs in a [`PythonSandbox`], also those of the tools that a model calls.
#![warn(missing_docs)]

pub mod builtins;
pub mod documented_limits;
pub mod externals;
mod parts;
mod purpose;
pub mod sandbox;
mod score;
#[cfg(test)]
mod tests;
pub mod text_scores;
pub mod tools;

pub use builtins::{Builtins, named_cell};
pub use externals::{Externals, PYTHON_SCRIPT, PythonFile};
pub use sandbox::PythonSandbox;
