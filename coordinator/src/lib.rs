//! The coordinator: keeps the fleet's state, places jobs, serves agents and users, and stores
//! artifacts.
//!
//! ```text
//!   gate: identity, role and audit log of every request; a follower forwards it to the leader
//!     ▼
//!   grpc ──propose──▶ raft (log on disk) ──apply──▶ fleet_state ──effects──▶ dispatch ──▶ agents
//!     │ blobs, log lines                                                        │
//!     └──▶ artifacts, journal                            scheduler: next commands ◀┘
//! ```
//!
//! `scheduler` decides and this crate executes: only this crate uses a log, a clock and a network.
//! All acknowledged changes are in the log. Blobs and journals are separate files.
//! Every member runs `replica`, and only the leader runs `dispatch` and the handlers of requests.

mod answer_cache;
mod audit;
mod backup;
mod clock;
mod cluster;
mod coordinator;
mod copies;
mod dispatch;
pub mod documented_limits;
mod downloads;
mod ends_cache;
mod error;
mod evaluation_files;
mod fleet_state;
pub mod gate;
mod gateways;
mod grpc;
mod history;
mod hub;
mod hub_api;
mod journal;
mod judge_lists;
mod local_admin;
mod missing;
mod notify;
mod peers;
mod preflight;
mod raft;
mod recent_checkpoints;
mod recovery;
mod registry;
mod replica;
mod replication;
mod requests;
mod result_checks;
mod retention;
mod revision;
pub mod rules;
mod security;
pub mod serve;
mod servers;
mod serving;
mod sessions;
mod settings;
mod stored;
mod sweep_turn;
mod tasks;
mod temporary;
mod tls;
mod tunnel;
mod unconfined;
mod uploads;
mod waits;
mod watchers;
mod web;

pub use backup::{
    BackupError, BackupProgress, BackupReport, BackupSummary, MissingFiles, back_up, verify_backup,
};
pub use preflight::PreflightRunner;
pub use serve::{
    RecoverOptions, RecoverReport, RestoreOptions, RestoreReport, ServeError, is_isolated, recover,
    restore, restore_isolated, serve,
};
pub use settings::{Join, LISTEN_DEFAULT, Settings};
pub use tls::TlsSettings;
