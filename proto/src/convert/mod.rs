//! Conversions between the protobuf messages of agents and the types of `shared`.
//!
//! Conversions to messages (`From`) cannot fail. Conversions from messages (`TryFrom`) check every
//! value: a missing message, an unknown enum value or a hash of the wrong length is refused with
//! the name of the field.

mod artifact;
mod availability;
pub(crate) mod error;
mod gpu;
pub mod gpu_location;
pub mod json;
mod metrics;
mod wire;

#[cfg(test)]
mod tests;

pub use error::ConvertError;
use error::{Field, printable, required, size, text};
pub use metrics::peak;
use wire::{checked, convert_enum, convert_field, convert_struct};
