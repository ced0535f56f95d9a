//! Commands that run a fleet.

pub(super) mod agent;
mod agent_history;
pub(super) mod allowed_rewards;
pub(super) mod autoscale;
pub(super) mod backup;
pub(super) mod coordinator;
pub(super) mod demand;
pub(super) mod doctor;
pub(super) mod limits;
pub(super) mod members;
pub(super) mod owner;
pub(super) mod scrub;
pub(super) mod service;
pub(super) mod token;
pub(super) mod up;
