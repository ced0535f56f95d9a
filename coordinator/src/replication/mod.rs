//! Copies of blobs and other files on all members. A member pulls what it lacks.
//!
//! ```text
//!   upload, submission, report ─▶ majority ──Hold──▶ copy ◀── repair ◀── inventory ◀── scrub
//!                                                      │ Find, Read           ▲ state
//!   download ─▶ read ─▶ own store, or else ─────▶ another member
//!
//!   garbage collection of a follower ──Release──▶ leader
//!   logs, metrics, audit lines of a follower ◀── files ──▶ leader
//! ```
//!
//! `copies` has the records that these parts share, and `grpc::replication` their requests.

mod copy;
mod files;
mod inventory;
mod locate;
mod majority;
mod member;
mod read;
mod release;
mod scrub;

use std::sync::Arc;

use crate::coordinator::Coordinator;
pub(crate) use files::{list_files, merge_file, read_files, watch_files};
pub(crate) use member::{MESSAGE_BYTES_MAX, blob_list, read_hashes};
pub(crate) use release::Removed;

/// Runs the background work of a member until it stops.
pub(crate) async fn run(coordinator: Arc<Coordinator>) {
    let work = async {
        tokio::join!(
            inventory::keep_counting(&coordinator),
            inventory::keep_repairing(&coordinator),
            scrub::keep_scrubbing(&coordinator),
            files::keep_following(&coordinator),
        )
    };
    coordinator.stopping.run_until_cancelled(Box::pin(work)).await;
}
