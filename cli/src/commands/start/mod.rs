//! Commands for a first job.

pub(super) mod demo;
pub(super) mod example;
pub(super) mod import;
pub(super) mod init;
