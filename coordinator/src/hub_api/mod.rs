//! Read routes of the Hugging Face hub, so that its clients load the fleet's results by name.
//! `fleetune_scheduler::repos` has the rules.
//!
//! ```text
//!   client ──▶ routes ──▶ commits: find or recall ──▶ JSON, or download ──▶ blobs
//! ```
//!
//! No route redirects: clients would send their token to the other host.

mod archive;
mod card;
pub(crate) mod commits;
pub(crate) mod download;
mod error;
mod listing;
mod range;
mod routes;

pub(crate) use error::HubApiError;
pub(crate) use routes::{is_path, router};
