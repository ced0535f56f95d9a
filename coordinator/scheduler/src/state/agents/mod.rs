//! Stored agents, and the reservations on their GPUs.

pub(super) mod agent;
pub(super) mod allocations;
pub mod autoscalers;
pub(crate) mod machines;
pub mod temporary;
