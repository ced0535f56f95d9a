//! Copies of logs, metrics, samples, audit logs and other small files on all members.
//!
//! The leader names the files that change. A follower compares its copy with the leader's, by its
//! length and the hash of its end:
//!
//! ```text
//!   equal                      nothing to do
//!   the follower's is behind   it appends the leader's next lines
//!   otherwise                  the leader merges the follower's lines, and the follower the result
//! ```
//!
//! No step drops a complete line, and all copies end up equal to the leader's.

mod access;
mod feed;
mod follower;
mod leader;
mod merge;
mod section;

pub(crate) use access::list as list_files;
pub(super) use follower::keep_following;
pub(crate) use leader::{merge_file, read_files, watch_files};
