//! Stored agents, and the reservations on their GPUs.

pub(super) mod agent;
pub(super) mod allocations;
pub(crate) mod autoscalers;
pub(crate) mod machines;
pub(crate) mod temporary;
