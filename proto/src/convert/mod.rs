//! Conversions between protobuf messages and the types of `shared`.
//!
//! Conversions to messages (`From`) cannot fail. Conversions from messages (`TryFrom`) check every
//! value: a missing message, an unknown enum value or a hash of the wrong length is refused with
//! the name of the field.

mod access;
mod accounting;
mod artifact;
mod availability;
mod error;
mod estimate;
pub mod extended;
mod gpu;
pub mod gpu_location;
mod history;
pub mod job;
mod job_list;
pub mod json;
mod loop_jobs;
mod metrics;
mod oom_retry;
mod overview;
mod pipeline;
mod removal;
mod rewards;
mod submission;
mod sweep;
mod wire;

#[cfg(test)]
mod tests;

pub use error::ConvertError;
use error::{Field, enumeration, list, optional, printable, required, text};
pub use history::peak;
use wire::{checked, convert_enum, convert_field, convert_struct, message_field, or_default};
