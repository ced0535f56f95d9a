//! Requests to the URLs that users name, and the causes of their failures.

mod failure;
mod poster;
mod proxy;

pub use failure::{HttpFailure, root_cause};
pub use poster::Poster;

/// Value of the header `User-Agent`.
pub const USER_AGENT: &str = concat!("fleetune/", env!("CARGO_PKG_VERSION"));
