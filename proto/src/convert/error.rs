//! The error for an invalid field, and the checks that messages and requests share.

use fleetune_shared::ByteSize;
use thiserror::Error;

/// Error for an invalid message, with the path of the field.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("field `{field}` {why}")]
pub struct ConvertError {
    /// Path of field names, separated by dots.
    pub field: String,
    /// Description of the problem.
    pub why: String,
    /// Whether it was understood and is not allowed: no other version would take it.
    pub forbidden: bool,
}

impl ConvertError {
    pub(crate) fn new(why: impl Into<String>) -> Self {
        Self { field: String::new(), why: why.into(), forbidden: false }
    }

    pub(crate) fn of(field: &str, why: impl Into<String>) -> Self {
        Self { field: field.to_owned(), ..Self::new(why) }
    }

    pub(crate) fn forbidden(why: impl Into<String>) -> Self {
        Self { forbidden: true, ..Self::new(why) }
    }
}

/// Puts a name before the path of an error's field. An empty name adds nothing.
pub(crate) trait Field<T> {
    fn field(self, name: &str) -> Result<T, ConvertError>;
}

impl<T> Field<T> for Result<T, ConvertError> {
    fn field(self, name: &str) -> Self {
        self.map_err(|error| {
            let is_joined =
                name.is_empty() || error.field.is_empty() || error.field.starts_with('[');
            let dot = if is_joined { "" } else { "." };
            ConvertError { field: format!("{name}{dot}{}", error.field), ..error }
        })
    }
}

/// Converts a required message.
pub(super) fn required<W, T>(field: &str, value: Option<W>) -> Result<T, ConvertError>
where
    T: TryFrom<W, Error = ConvertError>,
{
    value.ok_or_else(|| ConvertError::new("is missing")).and_then(T::try_from).field(field)
}

/// Checks a size, so that a sum of several does not overflow.
pub(crate) fn size(field: &str, bytes: u64) -> Result<ByteSize, ConvertError> {
    if bytes > 1 << 60 {
        return Err(ConvertError::of(field, format!("is {bytes}, above 2^60")));
    }
    Ok(ByteSize(bytes))
}

/// Checks a display text: 1 to 200 characters, without control characters.
pub(crate) fn text(field: &str, value: String) -> Result<String, ConvertError> {
    if !(1..=200).contains(&value.chars().count()) {
        return Err(ConvertError::of(field, "is empty or longer than 200 characters"));
    }
    printable(field, value)
}

/// Checks a text of any length for control characters, which could manipulate terminals.
pub(crate) fn printable(field: &str, value: String) -> Result<String, ConvertError> {
    if value.chars().any(char::is_control) {
        return Err(ConvertError::of(field, "holds control characters"));
    }
    Ok(value)
}
