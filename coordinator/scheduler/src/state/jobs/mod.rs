//! Stored jobs, and the indexes of their lists.

pub mod defaults;
pub mod ended_worker;
pub mod ending;
pub(crate) mod faults;
pub(super) mod host_need;
pub(super) mod job;
pub(super) mod list_index;
pub(super) mod models;
pub(super) mod snapshot_jobs;
pub(super) mod stop_result;
pub(super) mod stored_spec;
