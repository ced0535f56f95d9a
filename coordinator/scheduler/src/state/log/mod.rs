//! Commands and entries of the replicated log, and the handling of retries.

pub(super) mod clock;
pub(super) mod command;
pub(super) mod entry;
pub(crate) mod receipts;
pub(super) mod record;
pub mod record_change;
pub(super) mod repetition;
pub(crate) mod replies;
mod run_time;
pub mod timing;
pub(super) mod uptime;
