//! Python functions and environments that a model calls while it answers.
//!
//! ```text
//!   engine ──ToolRequest──▶ runner ──▶ scheduler ──Command──▶ host ──fork──▶ workers
//!          ◀──ToolReply────         (pure)       ◀──Report──  one for each Python file
//! ```

mod catalog;
mod host;
pub(crate) mod limits;
pub mod messages;
mod refusal;
pub mod runner;
mod scheduler;
mod tasks;
pub mod toolbox;
