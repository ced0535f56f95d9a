//! Model cards: the `README.md` with which a result explains itself. No IO.
//!
//! ```text
//!   recipe, inputs, steps ──▶ training ─┐
//!   origin.json ────────────▶ merge ────┼─▶ ModelCard ──▶ markdown ──▶ README.md
//!   a fleet's job ──▶ either of them ───┘
//! ```
//!
//! A [`ModelCard`] holds only what may be published: names pass `source`, and recipes `recipe`.
//! It also holds the cards of the earlier stages, to which its inputs link by their hashes.
#![warn(missing_docs)]

mod asking;
pub mod card;
pub mod figures;
pub mod job;
mod markdown;
pub mod merge;
mod metadata;
mod provenance;
pub mod publishing;
mod quoting;
mod recipe;
pub mod reference;
pub mod registered;
mod source;
#[cfg(test)]
mod stage_tests;
pub mod stages;
mod tables;
#[cfg(test)]
mod tests;
mod training;
mod usage;

pub use card::{ModelCard, ResultFiles};
pub use publishing::{GITIGNORE, IGNORED, README};
pub use quoting::yaml_line;
pub use source::{Source, is_path_of_machine};
