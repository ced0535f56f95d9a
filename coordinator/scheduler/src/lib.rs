//! Scheduling decisions of the fleet, as pure functions.
//!
//! ```text
//!   State + new work ──▶ admit                                valid work with its defaults
//!   State + Command ──▶ decide ──▶ Entry                      the leader: admission, retries
//!   Entry ──▶ apply_entry ──▶ Applied { reply, effects }      replicated: same log, same state
//!   State + Liveness + now ──▶ plan ──▶ Commands              proposed by the leader to the log
//!   State + now ──▶ sweep, pipeline ──▶ Commands              the same, for trials and stages
//!   State + name, use ──▶ serving                             servers to use, start and end
//!   State + name, revision ──▶ repos                          files for the hub's clients
//!   State + Liveness ──▶ view, list, explain                  views for clients
//!   State + Liveness + kind of GPU ──▶ demand                 work for further GPUs
//!   State + Liveness + steps ──▶ ends                         ends of sweeps and pipelines
//!   State + versions ──▶ registry                             removals, tests and views of models
//!   State + ages, tags ──▶ retention                          dates at which files expire
//!   views + metrics ──▶ compare                               tables of training jobs
//!   State + Liveness + job ──▶ sources                        agents that share the job's inputs
//! ```
//!
//! The crate uses no clock, no randomness and no IO: times and seeds are part of the commands.
//! `coordinator` proposes commands, applies committed ones and executes their effects.
#![warn(missing_docs)]

pub mod admit;
pub mod calibration;
pub mod compare;
pub mod demand;
pub mod documented_limits;
pub mod ends;
pub mod explain;
pub mod groups;
pub mod list;
mod liveness;
pub mod oom_retry;
pub mod pipeline;
pub mod placement;
#[cfg(test)]
mod recorded_defaults;
pub mod registry;
pub mod repos;
pub mod retention;
mod same_result;
pub mod serving;
mod sources;
pub mod stage_status;
pub mod state;
pub mod stored_bytes;
pub mod sweep;
pub mod time_left;
pub mod view;

pub use liveness::Liveness;
pub use sources::sources;
