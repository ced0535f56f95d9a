//! Conversions of single fields, and the macros that derive those of enums and structs from them.

use std::collections::{BTreeMap, HashMap};

use fleetune_shared::{AgentName, BlobHash, ByteSize, FileName};

use super::{ConvertError, Field};

/// Value that a message holds in a field of the type `W`.
pub(super) trait Wire<W>: Sized {
    fn into_wire(self) -> W;
    fn from_wire(wire: W) -> Result<Self, ConvertError>;
}

/// Reads a field, and names it in the error.
pub(super) fn checked<W, T: Wire<W>>(field: &str, wire: W) -> Result<T, ConvertError> {
    T::from_wire(wire).field(field)
}

/// Implements [`Wire`] with two functions.
macro_rules! convert_field {
    ($shared:ty, $wire:ty, $write:expr, $read:expr) => {
        impl super::wire::Wire<$wire> for $shared {
            fn into_wire(self) -> $wire {
                let write: fn(Self) -> $wire = $write;
                write(self)
            }
            fn from_wire(wire: $wire) -> Result<Self, super::ConvertError> {
                let read: fn($wire) -> Result<Self, super::ConvertError> = $read;
                read(wire)
            }
        }
    };
}

/// Implements both conversions between two enums of one name without fields. `Unspecified`, the
/// default value in protobuf, is refused.
macro_rules! convert_enum {
    ($name:ident, $($variant:ident),+) => {
        super::convert_field! {
            $name, i32, |value| crate::v1::$name::from(value).into(),
            |number| match crate::v1::$name::try_from(number) {
                Ok(value) => value.try_into(),
                Err(_) => {
                    Err(super::ConvertError::new(format!("is {number}, which is not a known value")))
                }
            }
        }

        impl From<$name> for crate::v1::$name {
            fn from(value: $name) -> Self {
                match value {
                    $($name::$variant => Self::$variant,)+
                }
            }
        }

        impl TryFrom<crate::v1::$name> for $name {
            type Error = super::ConvertError;
            fn try_from(value: crate::v1::$name) -> Result<Self, super::ConvertError> {
                match value {
                    $(crate::v1::$name::$variant => Ok(Self::$variant),)+
                    crate::v1::$name::Unspecified => Err(super::ConvertError::new("is unspecified")),
                }
            }
        }
    };
}

/// Implements both conversions between two structs of one name, and lets them be fields of others.
/// A field that either side has and the list lacks does not compile.
///
/// An entry `name` is converted by [`Wire`]. An entry `name: text` is read by that function, which
/// has the signature of [`checked`].
macro_rules! convert_struct {
    (@first $first:expr $(, $default:expr)?) => { $first };
    ($name:ident: $($field:ident $(: $read:expr)?),+ $(,)?) => {
        super::convert_field!($name, crate::v1::$name, Into::into, TryInto::try_into);
        super::convert_field! {
            $name, Option<crate::v1::$name>, |value| Some(value.into()),
            |wire| super::required("", wire)
        }

        impl From<$name> for crate::v1::$name {
            fn from(value: $name) -> Self {
                Self { $($field: super::wire::Wire::into_wire(value.$field)),+ }
            }
        }

        impl TryFrom<crate::v1::$name> for $name {
            type Error = super::ConvertError;
            fn try_from(wire: crate::v1::$name) -> Result<Self, super::ConvertError> {
                Ok(Self { $($field: {
                    let read = super::convert_struct!(@first $($read,)? super::wire::checked);
                    read(stringify!($field), wire.$field)?
                }),+ })
            }
        }
    };
}

pub(super) use convert_enum;
pub(super) use convert_field;
pub(super) use convert_struct;

convert_field!(u32, u32, |value| value, Ok);
convert_field!(u64, u64, |value| value, Ok);
convert_field!(f64, f64, |value| value, Ok);
convert_field!(String, String, |value| value, Ok);
convert_field!(ByteSize, u64, |size| size.0, |bytes| Ok(Self(bytes)));
convert_field!(FileName, String, Into::into, |name| {
    Self::try_from(name).map_err(|error| ConvertError::new(format!("is refused: {error}")))
});
convert_field!(AgentName, String, Into::into, |name| {
    Self::try_from(name).map_err(|error| ConvertError::new(format!("is refused: {error}")))
});
convert_field!(BlobHash, Vec<u8>, |hash| hash.0.to_vec(), |bytes| {
    let wrong = |_| ConvertError::new(format!("has {} bytes, expected 32", bytes.len()));
    bytes.as_slice().try_into().map(Self).map_err(wrong)
});
convert_field! {
    BTreeMap<String, f64>, HashMap<String, f64>,
    |map| map.into_iter().collect(), |map| Ok(map.into_iter().collect())
}

impl<W, T: Wire<W>> Wire<Option<W>> for Option<T> {
    fn into_wire(self) -> Option<W> {
        self.map(T::into_wire)
    }
    fn from_wire(wire: Option<W>) -> Result<Self, ConvertError> {
        wire.map(T::from_wire).transpose()
    }
}

impl<W, T: Wire<W>> Wire<Vec<W>> for Vec<T> {
    fn into_wire(self) -> Vec<W> {
        self.into_iter().map(T::into_wire).collect()
    }
    fn from_wire(wire: Vec<W>) -> Result<Self, ConvertError> {
        wire.into_iter().enumerate().map(|(i, item)| checked(&format!("[{i}]"), item)).collect()
    }
}
