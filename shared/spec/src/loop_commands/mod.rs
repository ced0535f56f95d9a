//! Commands that a user's own training loop sends to a trainer of `task: loop`, and their replies.
//!
//! A [`Command`] has a sequence number. The trainer applies each number once and in order, and a
//! checkpoint records the last one, so the sender can replay the rest on another trainer. A [`Sample`]
//! changes nothing and has no number. Both travel as JSON.

mod check;
mod files;
pub mod images;
mod reply;
pub(crate) mod request;
#[cfg(test)]
mod tests;

pub use files::{FILE_PREFIX, sequence_of_file, state_file};
pub use reply::{Reply, SampledSequence};
pub use request::{
    AdamStep, COMMANDS_OPEN_MAX, Command, Loss, RESIDENT_SNAPSHOTS_MAX, Request, Row, SAMPLES_MAX,
    SNAPSHOTS_MAX, Sample, StopAt,
};
