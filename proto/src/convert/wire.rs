//! Conversions of single fields, and the macros that derive those of enums and structs from them.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::convert::Infallible;

use fleetune_shared::{AgentName, Attempt, BlobHash, ByteSize, FileName, JobId, Ratio};

use super::error::{ConvertError, FieldError};

/// Value that a message holds in a field of the type `W`.
pub(super) trait Wire<W>: Sized {
    type Error: FieldError;
    fn into_wire(self) -> W;
    fn from_wire(wire: W) -> Result<Self, Self::Error>;
}

/// Reads a field, and names it in the error.
pub(super) fn checked<W, T: Wire<W>>(field: &str, wire: W) -> Result<T, ConvertError> {
    T::from_wire(wire).map_err(|error| error.within(field).into())
}

/// Reads a field in which every value is valid.
pub(super) fn infallible<W, T: Wire<W, Error = Infallible>>(wire: W) -> T {
    let Ok(value) = T::from_wire(wire);
    value
}

/// Implements [`Wire`] with two functions.
macro_rules! convert_field {
    ($shared:ty, $wire:ty, $error:ty, $write:expr, $read:expr) => {
        impl super::wire::Wire<$wire> for $shared {
            type Error = $error;
            fn into_wire(self) -> $wire {
                let write: fn(Self) -> $wire = $write;
                write(self)
            }
            fn from_wire(wire: $wire) -> Result<Self, $error> {
                let read: fn($wire) -> Result<Self, $error> = $read;
                read(wire)
            }
        }
    };
}

/// Lets a type with both conversions be a field of other structs. Its message is required, unless
/// the field is an `Option`.
macro_rules! message_field {
    ($shared:ty, $wire:ident) => {
        super::convert_field! {
            $shared, crate::v1::$wire, <$shared as TryFrom<crate::v1::$wire>>::Error,
            Into::into, TryInto::try_into
        }
        super::convert_field! {
            $shared, Option<crate::v1::$wire>, super::ConvertError, |value| Some(value.into()),
            |wire| super::error::required("", wire)
        }
    };
}

/// Implements both conversions of an enum without fields. `Unspecified`, the default value in
/// protobuf, is refused.
macro_rules! convert_enum {
    ($shared:ty, $wire:ident, $($variant:ident),+) => {
        super::convert_field! {
            $shared, i32, super::ConvertError, |value| crate::v1::$wire::from(value).into(),
            |number| super::enumeration::<crate::v1::$wire, _>("", number)
        }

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

/// Implements both conversions of a struct. A field that either side has and the list lacks does
/// not compile.
///
/// | entry | meaning |
/// |---|---|
/// | `name` | converted by [`Wire`] |
/// | `model as model_json` | has another name in the message |
/// | `name: text` | read by this function, which has the signature of [`checked`] |
///
/// After `infallible`, the conversion from the message is a `From`.
macro_rules! convert_struct {
    (infallible $shared:ident, $wire:ident: $($field:ident),+ $(,)?) => {
        super::convert_struct!(@write $shared, $wire: $($field),+);

        impl From<crate::v1::$wire> for $shared {
            fn from(wire: crate::v1::$wire) -> Self {
                Self { $($field: super::wire::infallible(wire.$field)),+ }
            }
        }
    };
    ($shared:ident, $wire:ident: $($field:ident $(as $name:ident)? $(: $read:expr)?),+ $(,)?) => {
        super::convert_struct!(@write $shared, $wire: $($field $(as $name)?),+);

        impl TryFrom<crate::v1::$wire> for $shared {
            type Error = super::ConvertError;
            fn try_from(wire: crate::v1::$wire) -> Result<Self, super::ConvertError> {
                let crate::v1::$wire { $($($name:)? $field),+ } = wire;
                Ok(Self { $($field: {
                    let read = super::convert_struct!(@first $($read,)? super::wire::checked);
                    let name =
                        super::convert_struct!(@first $(stringify!($name),)? stringify!($field));
                    read(name, $field)?
                }),+ })
            }
        }
    };
    (@write $shared:ident, $wire:ident: $($field:ident $(as $name:ident)?),+) => {
        super::message_field!($shared, $wire);

        impl From<$shared> for crate::v1::$wire {
            fn from(value: $shared) -> Self {
                $(let $field = super::wire::Wire::into_wire(value.$field);)+
                Self { $($($name:)? $field),+ }
            }
        }
    };
    (@first $first:expr $(, $default:expr)?) => { $first };
}

pub(super) use convert_enum;
pub(super) use convert_field;
pub(super) use convert_struct;
pub(super) use message_field;

macro_rules! scalars {
    ($($plain:ty),+; $($newtype:ident($inner:ty)),+) => {
        $(convert_field!($plain, $plain, Infallible, |value| value, Ok);)+
        $(convert_field!($newtype, $inner, Infallible, |value| value.0, |wire| Ok(Self(wire)));)+
    };
}

scalars! {
    bool, i32, u32, u64, f64, String;
    Attempt(u32), ByteSize(u64), JobId(u64), Ratio(u32)
}

convert_field!(AgentName, String, ConvertError, Into::into, name);
convert_field!(FileName, String, ConvertError, Into::into, name);
convert_field!(BlobHash, Vec<u8>, ConvertError, |hash| hash.0.to_vec(), |bytes| {
    let wrong = |_| ConvertError::new(format!("has {} bytes, expected 32", bytes.len()));
    bytes.as_slice().try_into().map(Self).map_err(wrong)
});

fn name<T: TryFrom<String, Error: std::fmt::Display>>(text: String) -> Result<T, ConvertError> {
    T::try_from(text).map_err(|error| ConvertError::new(format!("is refused: {error}")))
}

impl<V> Wire<HashMap<String, V>> for BTreeMap<String, V> {
    type Error = Infallible;
    fn into_wire(self) -> HashMap<String, V> {
        self.into_iter().collect()
    }
    fn from_wire(wire: HashMap<String, V>) -> Result<Self, Infallible> {
        Ok(wire.into_iter().collect())
    }
}

impl<W, T: Wire<W>> Wire<Option<W>> for Option<T> {
    type Error = T::Error;
    fn into_wire(self) -> Option<W> {
        self.map(T::into_wire)
    }
    fn from_wire(wire: Option<W>) -> Result<Self, T::Error> {
        wire.map(T::from_wire).transpose()
    }
}

impl<W, T: Wire<W>> Wire<Vec<W>> for Vec<T> {
    type Error = T::Error;
    fn into_wire(self) -> Vec<W> {
        self.into_iter().map(T::into_wire).collect()
    }
    fn from_wire(wire: Vec<W>) -> Result<Self, T::Error> {
        let one = |(i, item)| T::from_wire(item).map_err(|error| error.within(&format!("[{i}]")));
        wire.into_iter().enumerate().map(one).collect()
    }
}

impl<W, T: Wire<W> + Ord> Wire<Vec<W>> for BTreeSet<T> {
    type Error = T::Error;
    fn into_wire(self) -> Vec<W> {
        self.into_iter().map(T::into_wire).collect()
    }
    fn from_wire(wire: Vec<W>) -> Result<Self, T::Error> {
        Vec::<T>::from_wire(wire).map(Self::from_iter)
    }
}
