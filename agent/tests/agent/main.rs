//! Tests of the probe and of sessions with a coordinator.

mod fleet;
mod instances;
mod probe;
mod session;
mod snapshot;
