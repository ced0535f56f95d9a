//! Backups: one state of a running fleet with all its files, in a folder on any machine.
//!
//! ```text
//!   leader: snapshot ─▶ send ══ gRPC ══▶ receive ─▶ store ─▶ folder ─▶ unpack ─▶ data folder
//!                        ▲                            │
//!                        └───────── holdings ◀────────┘
//! ```
//!
//! `format` describes the folder. `serve::restore` creates a database from the unpacked state.

mod disk;
mod error;
mod format;
mod holdings;
mod journals;
mod missing;
mod receive;
mod send;
mod snapshot;
mod store;
mod unpack;

pub(crate) use disk::{has_only, make_private, sync_paths};
pub use error::BackupError;
pub(crate) use format::is_backup;
pub(crate) use holdings::Holdings;
pub use missing::MissingFiles;
pub(crate) use missing::absent_from;
pub use receive::{BackupProgress, BackupReport, back_up};
pub(crate) use send::send_backup;
pub(crate) use unpack::Backup;
pub use unpack::{BackupSummary, verify_backup};
