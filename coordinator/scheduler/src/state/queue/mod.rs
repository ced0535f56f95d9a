//! Admission, size and order of waiting jobs.

pub(crate) mod admission;
pub(super) mod fair_share;
mod foreseen;
pub(super) mod index;
pub(super) mod offloading;
pub(super) mod priority_limit;
pub(super) mod sizing;
mod streamed;
pub(crate) mod supply;
