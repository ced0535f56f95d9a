//! Lists and objects that are written as text: in JSON, or as Python and NumPy print them.

use fleetune_spec::literal;
pub(crate) use fleetune_spec::literal::first_value;
use serde_json::Value;

/// Parses JSON, or else Python's notation, in which NumPy leaves out the commas of a list.
///
/// # Errors
/// A message with the position of the first character that fits neither.
pub fn parse_literal(text: &str) -> Result<Value, String> {
    literal::parse(text)
}

/// Parses the value at the start of a text like [`parse_literal`], and returns the text after it.
#[must_use]
pub fn split_literal(text: &str) -> Option<(Value, &str)> {
    literal::split(text)
}
