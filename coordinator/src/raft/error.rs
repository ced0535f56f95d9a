//! Errors of a proposal, and of a node.

use std::io;

use fleetune_proto::members::MemberId;
use thiserror::Error;

use super::machine::MachineError;
use super::storage::StorageError;

/// Reasons why a command was not applied, or may not have been applied.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub(crate) enum ProposeError {
    /// The command was not accepted.
    #[error("the coordinators are changing their leader, try again")]
    NotLeader,
    /// The command was not accepted.
    #[error("too many commands wait to be written, try again")]
    Busy,
    /// The command was not accepted.
    #[error(
        "the coordinator's disk is full: it accepts no changes until there is free space again; `fleetune job remove` frees some"
    )]
    DiskFull,
    /// The command may or may not be applied.
    #[error("the outcome of the request is unknown, repeat it with the same request id")]
    Unknown,
    /// The command may or may not be applied.
    #[error("the coordinator is stopping")]
    Stopped,
}

/// Reasons why a node ended.
#[derive(Debug, Error)]
pub(crate) enum NodeError {
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error("raft refused: {0}")]
    Raft(#[from] raft::Error),
    #[error(
        "entry {index} of the log is not understood: {source}; it was probably written by a newer \
         version: start that one"
    )]
    Entry { index: u64, source: MachineError },
    #[error("snapshot {index} is not understood: {source}")]
    Snapshot { index: u64, source: MachineError },
    #[error(
        "the log ends at entry {last}, but this member has acknowledged entry {acknowledged}: its \
         database was replaced by an older copy. Move the folder `raft` of the data folder aside, \
         and start with --join to become a new member"
    )]
    LostEntries { last: u64, acknowledged: u64 },
    #[error(
        "the fleet has two histories: from entry {index} on, this member's log contradicts that of \
         the leader {leader}, probably because a coordinator was started from an older copy of its \
         disk. Keep this data folder: it is whole, and may have jobs that the others lack. To go on \
         with their history, start with --join and an empty --data-dir. To go on with this one, stop \
         all coordinators, and run `fleetune coordinator recover` on this folder"
    )]
    Forked { leader: MemberId, index: u64 },
    #[error("cannot start the node's thread: {0}")]
    Thread(io::Error),
    #[error("the node's thread panicked")]
    Panicked,
}
