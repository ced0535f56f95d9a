//! Rewards: what turns the answers of a generation into scores.
//!
//! ```text
//!                   ┌─▶ Builtins   pure functions, in the trainer        ─┐
//!   RewardRequest ──┤                                                     ├─▶ Scores
//!                   └─▶ Externals  programs and servers, outside of it   ─┘
//! ```
//!
//! A reward that fails gives an error, never a score. Reward models belong to the engine.
#![warn(missing_docs)]

mod builtins;
mod externals;
mod parts;
mod score;
#[cfg(test)]
mod tests;

pub use builtins::{Builtins, named_cell};
pub use externals::Externals;

/// Source of the program that runs a Python function with TRL's signature as a `command`.
pub const PYTHON_SCRIPT: &str = include_str!("../python/reward.py");
