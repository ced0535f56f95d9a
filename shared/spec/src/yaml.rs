//! The limits of every YAML text that is read.

use serde_json::Value;
use serde_saphyr::{Budget, Error, Options};

/// Most keys and values, with aliases expanded.
const NODES_MAX: usize = 250_000;

/// Returns the limits of a text.
#[must_use]
pub fn budget() -> Budget {
    let mut budget = Budget::default();
    budget.max_nodes = NODES_MAX;
    budget
}

pub(crate) fn options() -> Options {
    serde_saphyr::options! { budget: Some(budget()) }
}

/// Parses a text within the [`budget`].
///
/// # Errors
/// If it is not YAML, or exceeds a limit.
pub fn parse(text: &str) -> Result<Value, Error> {
    serde_saphyr::from_str_with_options(text, options())
}
