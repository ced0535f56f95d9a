//! Commands that fetch and convert results.

pub(super) mod adapters;
mod card;
pub(super) mod combine;
pub(super) mod export;
mod list;
pub(super) mod merge;
pub(super) mod merge_models;
pub(super) mod model;
pub(super) mod publish;
pub(super) mod pull;
