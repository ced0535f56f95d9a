//! Steps on the model's own answers.
//!
//! ```text
//!   prompts ─▶ sample ─▶ score ─▶ prepare ──────────────▶ learn ─▶ gradients
//!              decoder   rewards  old and reference        one pass for the answers of a
//!                                 log-probabilities,       micro-batch, whose groups share
//!                                 values, advantages       their prompts
//! ```
//!
//! Sampling and training use the same weights in memory. All random choices depend only on the seed
//! and the position in the run, so a resumed run draws the same answers.

mod answer;
mod companions;
mod context;
mod entropy_bonus;
mod evaluate;
mod generate;
mod learn;
mod passes;
mod prepare;
mod probe;
mod report;
mod sample;
mod score;
mod signal;
mod source;

pub(crate) use source::Rollouts;
