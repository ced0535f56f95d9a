//! Network protocol: the routes of clients, messages generated from `proto/`, their conversions,
//! verified blob transfer, the client, TLS and connection limits of servers.
//!
//! ```text
//!   shared::Offer ──From──▶ v1::Offer ══ tonic ══▶ v1::Offer ──TryFrom──▶ shared::Offer
//!                                                      invalid fields are refused by name
//! ```

pub mod allocation;
pub mod blob;
pub mod client;
pub mod connections;
pub mod convert;
pub mod disk_warning;
pub mod documented_limits;
pub mod health;
mod login;
pub mod loop_frames;
pub mod members;
mod own_server;
pub mod protocol;
pub mod routes;
pub mod serving;
pub mod tls;
pub mod v1;
pub mod waiting;

// `Cargo.toml` says why it is listed.
use protobuf as _;

pub use client::{Client, ClientError, ErrorCode, uses_tls};
pub use connections::{Connection, ConnectionLimits, Incoming, PendingAnswer};
pub use convert::{ConvertError, peak};
pub use login::Login;
