//! The replicated log: TiKV's `raft` on `sled`. A single node is a cluster of one, with the same
//! loop, log and snapshots as a cluster of five.
//!
//! ```text
//!   propose(command) ──▶ log entry ──▶ synced on a majority ──▶ machine.apply ──▶ reply
//!
//!   node (handle) ──Input──▶ thread (clock, files) ──▶ consensus (no IO but its store) ──▶ Host
//! ```
//!
//! `machine` defines what commands do, `members` who takes part, and `storage` keeps the log, votes
//! and snapshots. `lineage` and `claim` find members with another history. No other part of the
//! workspace depends on raft or sled.

mod claim;
mod compaction;
mod consensus;
#[cfg(test)]
mod crash;
mod error;
mod lineage;
mod logger;
mod machine;
pub(crate) mod members;
mod node;
mod pending;
mod protocol;
#[cfg(test)]
mod simulation;
pub(crate) mod storage;
#[cfg(test)]
mod tests;
mod thread;

pub(crate) use error::{NodeError, ProposeError};
pub(crate) use machine::{Machine, MachineError, Proposal};
pub(crate) use members::{MemberChange, MemberRefusal, Members, Profile};
pub(crate) use node::{Ended, Node, SnapshotOutcome};
pub(crate) use protocol::{Event, NodeSettings, Status};
pub(crate) use thread::{Network, Outgoing};
