//! Errors and helpers for checked conversions.

use std::convert::Infallible;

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

impl From<Infallible> for ConvertError {
    fn from(never: Infallible) -> Self {
        match never {}
    }
}

/// Error of a field: [`Infallible`] if all of its values are valid.
pub(super) trait FieldError: Into<ConvertError> {
    /// Puts a name before the path of the field. An empty name adds nothing.
    fn within(self, field: &str) -> Self;
}

impl FieldError for Infallible {
    fn within(self, _: &str) -> Self {
        self
    }
}

impl FieldError for ConvertError {
    fn within(mut self, field: &str) -> Self {
        let is_joined = field.is_empty() || self.field.is_empty() || self.field.starts_with('[');
        let dot = if is_joined { "" } else { "." };
        self.field = format!("{field}{dot}{}", self.field);
        self
    }
}

/// Adds the name of a field to errors.
pub(crate) trait Field<T> {
    fn field(self, name: &str) -> Result<T, ConvertError>;
}

impl<T> Field<T> for Result<T, ConvertError> {
    fn field(self, name: &str) -> Self {
        self.map_err(|error| error.within(name))
    }
}

/// Converts a required message.
pub(super) fn required<W, T>(field: &str, value: Option<W>) -> Result<T, ConvertError>
where
    T: TryFrom<W, Error: FieldError>,
{
    let value = value.ok_or_else(|| ConvertError::new("is missing")).field(field)?;
    T::try_from(value).map_err(|error| error.within(field).into())
}

/// Converts an optional message.
pub(super) fn optional<W, T>(field: &str, value: Option<W>) -> Result<Option<T>, ConvertError>
where
    T: TryFrom<W, Error = ConvertError>,
{
    value.map(T::try_from).transpose().field(field)
}

/// Converts a list of messages.
pub(super) fn list<W, T>(field: &str, values: Vec<W>) -> Result<Vec<T>, ConvertError>
where
    T: TryFrom<W, Error = ConvertError>,
{
    let one = |(i, value)| T::try_from(value).field(&format!("[{i}]"));
    values.into_iter().enumerate().map(one).collect::<Result<_, _>>().field(field)
}

/// Converts the number of an enum value.
pub(super) fn enumeration<W, T>(field: &str, number: i32) -> Result<T, ConvertError>
where
    W: TryFrom<i32>,
    T: TryFrom<W, Error = ConvertError>,
{
    W::try_from(number)
        .map_err(|_| ConvertError::new(format!("is {number}, which is not a known value")))
        .and_then(T::try_from)
        .field(field)
}

/// Checks a display text: 1 to 200 characters, without control characters.
pub(crate) fn text(field: &str, value: String) -> Result<String, ConvertError> {
    if !(1..=200).contains(&value.chars().count()) {
        return Err(ConvertError::new("is empty or longer than 200 characters")).field(field);
    }
    printable(field, value)
}

/// Checks a text of any length for control characters, which could manipulate terminals.
pub(super) fn printable(field: &str, value: String) -> Result<String, ConvertError> {
    if value.chars().any(char::is_control) {
        return Err(ConvertError::new("holds control characters")).field(field);
    }
    Ok(value)
}
