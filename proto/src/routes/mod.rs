//! Routes of clients. Each is declared once, with its name, its types and its rule.
//!
//! ```text
//!   Client::ask(route, &request) ══ JSON in tonic ══▶ gate: rule ─▶ handler: checks ─▶ reply
//! ```
//!
//! The routes of agents, files and coordinators are in the `.proto` files.

pub mod checks;
pub mod codec;
mod floats;
pub mod messages;
pub(crate) mod route;
pub mod rule;
mod table;

pub use route::{Replies, Route};
pub use table::*;
