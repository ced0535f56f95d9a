//! OpenAI's routes, answered by servers that run as jobs. `fleetune_scheduler::serving` has the
//! rules.
//!
//! ```text
//!   client ──▶ routes ──▶ quota ──▶ name ──▶ start: find, submit, wait ──▶ tunnel ══▶ agent
//!          ◀── reply ◀────────────────────────────────────────────────────────┘
//! ```
//!
//! Tunnels, requests and stored responses stay out of the log: after a restart, agents open their
//! tunnels again.

mod api_error;
mod asked;
mod judges;
pub(crate) mod listing;
pub(crate) mod quota;
mod reply;
pub(crate) mod routes;
mod start;
pub(crate) mod suspects;

pub(crate) use api_error::ApiError;
pub(crate) use quota::Quota;
pub(crate) use routes::{Api, is_path, router};
