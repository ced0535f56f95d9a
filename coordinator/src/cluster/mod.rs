//! Several coordinators as one: the links between them, and changes of their membership.
//!
//! ```text
//!   join ──▶ learner ── has the log and the blobs ──▶ voter ── remove ──▶ refused by all
//!
//!   raft ──▶ link to each member ══ messages, snapshots ══▶ gate ──▶ grpc::peers ──▶ raft
//!                                ◀═ a report twice a second ═╝
//! ```

mod announce;
mod fitness;
mod hints;
mod links;
mod membership;
mod rules;
mod snapshots;
mod verdict;
mod view;

pub(crate) use announce::{accept_announcement, announce, profile_of, to_message};
pub(crate) use fitness::watch_health;
pub(crate) use hints::follow_hints;
pub(crate) use links::{REPORT_EVERY, keep_links};
pub(crate) use membership::{add_learner, hand_over, remove, tend, transfer};
pub(crate) use rules::check_address;
pub(crate) use snapshots::{receive_snapshot, snapshot_offset};
pub(crate) use view::{addresses, health, own_report, view};
