//! Server on loopback that runs the requests of Tinker's Python SDK as jobs of a fleet.
//!
//! ```text
//!   script ─HTTP─▶ routes ─▶ wire ─▶ jobs, samplers ─▶ driver ─gRPC─▶ coordinator ─▶ trainer
//!                    ▲                                   │
//!                    └────────────── results ◀───────────┘
//! ```
//!
//! Only `routes` and `wire` know Tinker's messages. [`driver`] sends our own commands, and replays
//! them when a job moves.

pub mod documented_limits;
pub mod driver;
mod error;
mod jobs;
mod key;
mod results;
mod routes;
mod samplers;
pub mod server;
mod wire;

pub use jobs::{Ending, Host, NewJob};
pub use server::Gateway;
