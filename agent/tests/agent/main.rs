//! Tests of the probe and of sessions with a coordinator.

#[expect(dead_code, reason = "the trainer's stories use the rest of it")]
mod fleet;
mod instances;
mod probe;
mod session;
mod snapshot;
