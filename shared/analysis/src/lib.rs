//! Error analysis of an evaluation's answers, for the engine, the command line and the coordinator.
//! It opens no file and reads no clock.
//!
//! ```text
//!   JSON lines ─▶ Answers ─┬─▶ Analysis: shares with intervals, and Labels
//!                          ├─▶ Difference from other Answers
//!                          ├─▶ each Score ─▶ Summary, and Contrast with other Answers
//!                          └─▶ Selection ─▶ Page of the lines themselves ─▶ Marks
//! ```
#![warn(missing_docs)]

pub mod answers;
pub mod baseline;
mod columns;
pub mod commonest;
pub mod contrast;
mod difference;
pub mod labels;
mod lines;
pub mod marks;
pub mod printable;
mod prompts;
mod resampling;
pub mod score;
pub mod scores;
pub mod seeds;
pub mod selection;
pub mod spoiled;
pub mod statistics;
pub mod surest;
pub mod tool_use;

pub use answers::{Analysis, Answers, Kind, Metric};
pub use difference::{Difference, Discordant};
pub use labels::{Class, Confusion, Labels, StrayAnswer, are_labels};
pub use selection::{Filter, Page, Selection, Verdict};
pub use statistics::Share;
