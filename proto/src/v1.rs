//! Generated messages and services.

#[allow(clippy::all, clippy::use_self, unreachable_pub, reason = "generated code")]
mod generated {
    tonic::include_proto!("fleetune.v1");
}

pub use generated::*;
