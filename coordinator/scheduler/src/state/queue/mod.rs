//! Admission, size and order of waiting jobs.

pub(crate) mod admission;
pub(super) mod fair_share;
pub mod fit;
mod foreseen;
pub(super) mod index;
pub mod int8;
pub(super) mod offloading;
pub(super) mod priority_limit;
pub(crate) mod sizing;
pub mod streamed;
pub mod supply;
