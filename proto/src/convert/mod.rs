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
mod gpu;
mod history;
mod job;
mod job_list;
mod metrics;
mod oom_retry;
mod overview;
mod pipeline;
mod removal;
mod rewards;
mod sweep;

#[cfg(test)]
mod tests;

pub use error::ConvertError;
use error::{Field, enumeration, list, optional, printable, required, text};
pub use history::peak;

/// Implements both conversions of an enum without fields. `Unspecified`, the default value in
/// protobuf, is refused.
macro_rules! convert_enum {
    ($shared:ty, $wire:ident, $($variant:ident),+) => {
        impl From<$shared> for crate::v1::$wire {
            fn from(value: $shared) -> Self {
                match value {
                    $(<$shared>::$variant => Self::$variant,)+
                }
            }
        }

        impl TryFrom<crate::v1::$wire> for $shared {
            type Error = super::ConvertError;
            fn try_from(value: crate::v1::$wire) -> Result<Self, super::ConvertError> {
                match value {
                    $(crate::v1::$wire::$variant => Ok(<$shared>::$variant),)+
                    crate::v1::$wire::Unspecified => Err(super::ConvertError::new("is unspecified")),
                }
            }
        }
    };
}
use convert_enum;
