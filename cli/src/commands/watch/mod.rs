//! Commands that watch and compare jobs.

pub(super) mod compare;
pub(super) mod job;
pub(super) mod jobs;
pub(super) mod top;
