//! Errors of recipes, with advice on keys of other tools.

use thiserror::Error;

/// Error for an invalid recipe.
#[derive(Debug, Error, PartialEq)]
pub enum RecipeError {
    /// The text is neither YAML nor JSON, or exceeds the parser's limits (depth, aliases, size).
    #[error("recipe: not readable as YAML or JSON: {0}")]
    Syntax(String),
    /// Unknown keys, each with the known key that is probably meant.
    #[error("recipe: {}", unknown(.0))]
    UnknownKeys(Vec<(String, Option<String>)>),
    /// A value has the wrong type.
    #[error("recipe: {0}")]
    Type(String),
    /// A value is out of range or contradicts another one.
    #[error("recipe: `{key}` is {found}, expected {expected}")]
    Value {
        /// Name of the key.
        key: String,
        /// Value found.
        found: String,
        /// Values allowed.
        expected: String,
    },
    /// A required key is missing.
    #[error("recipe: `{key}` is missing, expected {expected}")]
    Missing {
        /// Name of the key.
        key: &'static str,
        /// Values allowed.
        expected: &'static str,
    },
}

fn unknown(keys: &[(String, Option<String>)]) -> String {
    let one = |(key, nearest): &(String, Option<String>)| match (nearest, advice(key)) {
        (_, Some(advice)) => format!("unknown key `{key}`: {advice}"),
        (Some(nearest), None) => format!("unknown key `{key}`, did you mean `{nearest}`?"),
        (None, None) => format!("unknown key `{key}`"),
    };
    keys.iter().map(one).collect::<Vec<_>>().join("\n")
}

/// Keys of other tools without a counterpart, each with what to do. A final `*` matches any end.
const ADVICE: &str = include_str!("advice.tsv");

/// Returns what to do instead of using a key of another tool that has no counterpart.
#[must_use]
pub fn advice(key: &str) -> Option<&'static str> {
    let matches =
        |theirs: &str| theirs.strip_suffix('*').map_or(theirs == key, |it| key.starts_with(it));
    let mut lines = ADVICE.lines().filter_map(|line| line.split_once('\t'));
    lines.find(|(theirs, _)| matches(theirs)).map(|(_, advice)| advice)
}
