//! Options and references that a JSON Schema carries to the compiler of grammars.

use fleetune_spec::recipe::response_schema;
use serde_json::{Map, Value};

/// Keyword with the options of llguidance.
pub(crate) const OPTIONS: &str = "x-guidance";
pub(crate) const DEFINITIONS: [&str; 2] = ["$defs", "definitions"];

/// Returns whether a schema has, at any depth, a `$ref` whose target `matches`.
pub(crate) fn has_reference(schema: &Value, matches: &dyn Fn(&str) -> bool) -> bool {
    let within = |inner| has_reference(inner, matches);
    match schema {
        Value::Object(keys) => {
            schema["$ref"].as_str().is_some_and(matches) || keys.values().any(within)
        }
        Value::Array(items) => items.iter().any(within),
        _ => false,
    }
}

/// Returns the schema of a `response_format`, with its strictness; `None` for free text. An error
/// describes the expected value.
pub(crate) fn schema_of(format: &Value) -> Result<Option<Map<String, Value>>, &'static str> {
    let mut schema = response_schema(format)?;
    if let Some(schema) = &mut schema {
        set_strictness(schema, format["json_schema"]["strict"] == true);
    }
    Ok(schema)
}

/// Lets a schema that is not strict have keywords that cannot be enforced.
pub(crate) fn set_strictness(schema: &mut Map<String, Value>, is_strict: bool) {
    let mut options = options(schema, &["coerce_one_of"]);
    options["lenient"] = (!is_strict).into();
    schema.insert(OPTIONS.into(), options);
}

/// Returns an object with these switches of a schema.
fn options(schema: &Map<String, Value>, names: &[&str]) -> Value {
    names
        .iter()
        .map(|name| (*name, schema.get(OPTIONS).is_some_and(|it| it[name] == true)))
        .collect()
}

/// Limits white space to a space or an indented line break. Without a limit, small models write it
/// without end; without line breaks, models that indent are forced to unlikely tokens.
pub(crate) fn with_short_gaps(schema: &Map<String, Value>) -> Value {
    let mut schema = schema.clone();
    let mut options = options(&schema, &["lenient", "coerce_one_of"]);
    options["whitespace_pattern"] = r"\x20|\n[\x20\t]{0,24}".into();
    schema.insert(OPTIONS.into(), options);
    schema.into()
}
