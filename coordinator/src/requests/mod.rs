//! Handling of users' requests that does not depend on the transport. The gRPC services and the web
//! page both call it.

mod caller;
pub(crate) mod pipelines;
pub(crate) mod submission;
pub(crate) mod sweeps;

pub(crate) use caller::Caller;
