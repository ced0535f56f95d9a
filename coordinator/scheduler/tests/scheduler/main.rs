//! Tests of the scheduler through its public interface, on scripted fleets.

mod agent_history;
mod calibration;
mod clocks;
mod compat;
mod demand;
mod forecast;
mod hardware;
mod host_memory;
mod idle_gpus;
mod invariants;
mod lifecycle;
mod moves;
mod oom_retry;
mod oracle;
mod owner;
mod placement;
mod policies;
mod published;
mod scenario;
mod sources;
mod speed;
mod streaming;
mod supply;
mod sweep;
mod temporary;
mod upgrade;
